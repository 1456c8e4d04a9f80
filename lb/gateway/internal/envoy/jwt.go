package envoy

import (
	"net/url"
	"slices"
	"strings"

	"causeway/lb/routing"
	"causeway/lb/routing/credentials"
)

const maxProviders = 16

// jwtProviders has a jwt_authn filter's providers, in the order of their names.
type jwtProviders struct {
	names     []string
	providers []routing.JWTProvider
}

// jwtAuthn reads the jwt_authn filter.
func (t *translation) jwtAuthn(n *node) httpFilter {
	n.harmless("stat_prefix", "strip_failure_response")
	if field := n.get("bypass_cors_preflight"); field.flag(false) {
		field.approximate("preflight requests need a token, unless an earlier CORS filter responds to them")
	}
	var all jwtProviders
	for _, entry := range n.get("providers").entries(maxProviders) {
		all.names, all.providers = append(all.names, entry.name), append(all.providers, t.jwtProvider(entry))
	}
	requirements := map[string][]routing.Filter{}
	for _, entry := range n.get("requirement_map").entries(100) {
		requirements[entry.name] = all.require(entry)
	}
	named := func(field *node) []routing.Filter {
		filters, known := requirements[field.text()]
		if !known {
			field.reject("requirement_map has no such entry")
		}
		return filters
	}

	f := httpFilter{perRoute: httpFilterPrefix + "jwt_authn.v3.PerRouteConfig"}
	for _, rule := range n.get("rules").list(100) {
		match := rule.need("match")
		match.unsupported("a rule can match only the path; give a route a requirement_name instead", "headers",
			"query_parameters")
		option := pathFilters{path: t.matchPath(match).Match}
		if kind, field := rule.oneOf("requires", "requirement_name"); kind == "requirement_name" {
			option.filters = named(field)
		} else {
			option.filters = all.require(field)
		}
		f.byPath = append(f.byPath, option)
	}
	f.byPath = append(f.byPath, pathFilters{})
	f.override = func(n *node, _ []routing.Filter) ([]routing.Filter, bool) {
		field, disabled := disabledOr(n, "requirement_name")
		return named(field), disabled
	}
	return f
}

// require reads a JwtRequirement.
func (p *jwtProviders) require(n *node) (filters []routing.Filter) {
	if !n.isObject() || len(n.fields) == 0 {
		return nil
	}
	if all := n.get("requires_all"); all != nil {
		for _, item := range all.need("requirements").list(4) {
			filters = append(filters, p.token(item))
		}
		return filters
	}
	return []routing.Filter{p.token(n)}
}

// token reads a JwtRequirement that one token can meet.
func (p *jwtProviders) token(n *node) routing.Filter {
	var jwt routing.JWT
	p.anyOf(n, &jwt)
	if jwt.Optional && len(jwt.Providers) == 0 {
		jwt.Providers = p.providers
	}
	if len(jwt.Providers) == 0 || len(jwt.Providers) > maxProviders {
		n.complain("it must name from 1 to %d providers", maxProviders)
		jwt.Providers = nil
	}
	return routing.Filter{JWT: &jwt}
}

// anyOf adds the alternatives of a requirement.
func (p *jwtProviders) anyOf(n *node, jwt *routing.JWT) {
	n.unsupported("an invalid token is always rejected; use allow_missing", "allow_missing_or_failed")
	switch kind, field := n.oneOf("provider_name", "provider_and_audiences", "requires_any", "allow_missing"); kind {
	case "provider_name":
		jwt.Providers = append(jwt.Providers, p.named(field))
	case "provider_and_audiences":
		provider := p.named(field.need("provider_name"))
		provider.Audiences = field.need("audiences").texts(100)
		jwt.Providers = append(jwt.Providers, provider)
	case "requires_any":
		for _, item := range field.need("requirements").list(16) {
			p.anyOf(item, jwt)
		}
	case "allow_missing":
		jwt.Optional = field.isObject()
	default:
		n.complain("it needs one of provider_name, provider_and_audiences, requires_any, allow_missing")
	}
}

func (p *jwtProviders) named(field *node) routing.JWTProvider {
	i := slices.Index(p.names, field.text())
	if i < 0 {
		field.reject("providers has no such entry")
		return routing.JWTProvider{}
	}
	return p.providers[i]
}

func (t *translation) jwtProvider(n *node) routing.JWTProvider {
	// Nothing that is supported reads metadata.
	n.harmless("jwt_cache_config", "payload_in_metadata", "header_in_metadata", "failed_status_in_metadata",
		"normalize_payload_in_metadata")
	n.off("clear_route_cache", "require_expiration")
	n.unsupported("use claim_to_headers", "forward_payload_header")
	n.ignored("the proxy has its own tolerance", "clock_skew_seconds")
	p := routing.JWTProvider{
		Issuer: n.need("issuer").text(), Audiences: n.get("audiences").texts(100),
		Forward: n.get("forward").flag(false),
		From:    tokenSources(n),
	}
	for _, item := range n.get("claim_to_headers").list(32) {
		if p.ClaimHeaders == nil {
			p.ClaimHeaders = map[string]string{}
		}
		header := item.need("header_name")
		header.check(t.CheckHeaderEdit(header.text(), ""))
		p.ClaimHeaders[strings.ToLower(header.text())] = item.need("claim_name").text()
	}
	switch kind, field := n.needOne("local_jwks", "remote_jwks"); kind {
	case "local_jwks":
		keys, err := credentials.PublicJWKS([]byte(field.data(maxSpec)))
		p.Keys = keys
		if err != nil && field.get("filename") == nil {
			field.complain("the JWKS %v", err)
		}
	case "remote_jwks":
		field.harmless("cache_duration", "async_fetch", "retry_policy")
		t.remoteJWKS(field.need("http_uri"), &p)
	}
	return p
}

func tokenSources(n *node) (from []routing.TokenSource) {
	for _, item := range n.get("from_headers").list(8) {
		from = append(from, routing.TokenSource{
			Header: strings.ToLower(token(item.need("name"))), Prefix: item.get("value_prefix").text(),
		})
	}
	for _, name := range n.get("from_params").texts(8) {
		from = append(from, routing.TokenSource{Query: name})
	}
	for _, item := range n.get("from_cookies").list(8) {
		from = append(from, routing.TokenSource{Cookie: token(item)})
	}
	if from == nil {
		return []routing.TokenSource{{Header: "authorization", Prefix: "Bearer "}, {Query: "access_token"}}
	}
	return from
}

// remoteJWKS reads a config.core.v3.HttpUri. Its cluster is a Service, or a DNS
// cluster that stands for the URI's host.
func (t *translation) remoteJWKS(n *node, p *routing.JWTProvider) {
	n.harmless("timeout")
	uri := n.need("uri")
	name := n.need("cluster")
	u, err := url.Parse(uri.text())
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || u.User != nil {
		uri.reject("it must be an http or https URL without a user name")
		name.skip()
		return
	}
	p.URL = uri.text()
	c := t.lookUp(t.clusterNodes, "Cluster", name)
	if kind := c.get("type"); kind == nil || (kind.value != "STRICT_DNS" && kind.value != "LOGICAL_DNS") {
		p.Backend = new(t.server(name))
		return
	}
	if u.Scheme != "https" {
		uri.reject("keys from a server that is not a Service need https")
	}
	c.harmless("type", "connect_timeout", "lb_policy", "dns_lookup_family", "dns_refresh_rate", "respect_dns_ttl",
		"load_assignment")
	c.approximate("the keys are fetched from the host in http_uri.uri, whose certificate is always verified")
	tls, err := t.upstreamTLS(c.get("transport_socket"))
	if name.check(err) && tls != nil && (tls.CAs != "" || len(tls.DNSNames)+len(tls.URIs) > 0) {
		p.TLS = &routing.BackendTLS{CAs: tls.CAs, DNSNames: tls.DNSNames, URIs: tls.URIs}
	}
}
