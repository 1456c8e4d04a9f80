package envoy

import (
	"cmp"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/routing"
)

const (
	defaultRouteTimeout = 15 * time.Second
	maxBackends         = 32
	maxMirrors          = 4
)

// forward reads a config.route.v3.RouteAction into a rule, and returns the filters
// that do the work of Envoy's router.
func (t *translation) forward(n *node, rule *routing.Rule, s scope, selected selection) (filters []routing.Filter) {
	// auto_host_rewrite affects only DNS clusters.
	n.harmless("cluster_not_found_response_code", "append_x_forwarded_host", "auto_host_rewrite", "early_data_policy")
	n.unsupported("use the local rate limit filter, without descriptors", "rate_limits")
	n.get("priority").enum("DEFAULT")
	upgrades(n.get("upgrade_configs"))
	timeouts(n, rule, s)
	retry := t.retryPolicy(n.get("retry_policy"), s.retry)
	rule.Retry = &retry.Retry
	rule.HeaderTimeout = retry.perTry
	rule.Hash = t.hashPolicies(n.get("hash_policy"))

	switch kind, field := n.needOne("cluster", "weighted_clusters"); kind {
	case "cluster":
		rule.Backends = []routing.Backend{t.backend(field)}
	case "weighted_clusters":
		rule.Backends = t.weightedClusters(field, &s)
	}
	filters = slices.Clone(s.edits)
	rewrite := routing.Rewrite{Hostname: host(n.get("host_rewrite_literal"))}
	if kind, field := n.oneOf("prefix_rewrite", "regex_rewrite"); field != nil && field.value != "" {
		rewrite.Path = t.pathEdit(kind, field, selected)
	} else {
		field.skip()
	}
	if rewrite != (routing.Rewrite{}) {
		filters = append(filters, routing.Filter{Rewrite: &rewrite})
	}
	return append(filters, t.mirrors(n, s.mirrors)...)
}

func timeouts(n *node, rule *routing.Rule, s scope) {
	rule.ResponseTimeout = n.get("timeout").duration(defaultRouteTimeout)
	stream := n.get("max_stream_duration")
	rule.Timeout = new(stream.get("max_stream_duration").duration(0))
	if field := stream.get("grpc_timeout_header_max"); field.duration(0) != 0 {
		field.approximate("it is ignored: a gRPC deadline always applies as the client sent it")
	}
	rule.IdleTimeout = n.get("idle_timeout").duration(s.idleTimeout)
}

// weightedClusters moves the scope's header edits to the backends, if theirs must
// come first: a backend's filters run after the rule's.
func (t *translation) weightedClusters(n *node, s *scope) (backends []routing.Backend) {
	n.harmless("runtime_key_prefix", "total_weight")
	n.off("use_hash_policy")
	var total int
	var edited bool
	for _, item := range n.need("clusters").list(maxBackends) {
		item.unsupported("set it on the route", "typed_per_filter_config")
		b := t.backend(item.need("name"))
		b.Weight, b.Filters = int32(item.need("weight").count(0, 0)), t.headerEdits(item)
		total += int(b.Weight)
		edited = edited || len(b.Filters) > 0
		if name := host(item.get("host_rewrite_literal")); name != "" {
			b.Filters = append(b.Filters, routing.Filter{Rewrite: &routing.Rewrite{Hostname: name}})
		}
		backends = append(backends, b)
	}
	if total == 0 && len(backends) > 0 {
		n.complain("all weights are 0")
	}
	if edited && !s.innermostWins {
		for i := range backends {
			backends[i].Filters = slices.Concat(backends[i].Filters, s.edits)
		}
		s.edits = nil
	}
	return backends
}

func host(n *node) string {
	name := n.text()
	if !httpguts.ValidHostHeader(name) {
		n.reject("it is not a valid Host")
	}
	return name
}

// mirrors reads a level's request_mirror_policies, which replace the outer ones.
func (t *translation) mirrors(level *node, outer []routing.Filter) (filters []routing.Filter) {
	policies := level.get("request_mirror_policies").list(maxMirrors)
	if len(policies) == 0 {
		return outer
	}
	for _, n := range policies {
		n.harmless("trace_sampled")
		shadow := !n.get("disable_shadow_host_suffix_append").flag(false)
		numerator := 1
		denominator := 1
		if fraction := n.get("runtime_fraction"); fraction != nil {
			numerator, denominator = fraction.fraction()
		}
		if b := t.backend(n.need("cluster")); b.Invalid == "" && numerator > 0 {
			m := &routing.Mirror{Backend: b, Numerator: int32(numerator), Denominator: int32(denominator), Shadow: shadow}
			filters = append(filters, routing.Filter{Mirror: m})
		}
	}
	return filters
}

// pathEdit reads a prefix_rewrite or a regex_rewrite.
func (t *translation) pathEdit(kind string, n *node, selected selection) *routing.PathEdit {
	if kind == "regex_rewrite" {
		pattern := t.regex(n.need("pattern"))
		return &routing.PathEdit{Pattern: pattern, Value: t.substitution(n.get("substitution"), pattern)}
	}
	value := n.text()
	n.check(t.CheckPath(value))
	switch {
	case selected.prefixPattern == "":
		return &routing.PathEdit{Value: value} // The whole path has matched.
	case selected.PathType != routing.Regex && selected.Path != "" && !selected.split:
		return &routing.PathEdit{Value: value, Prefix: true}
	case groupReference.MatchString(value):
		n.reject(`a "$" before a digit must be written as %%24`)
	}
	return &routing.PathEdit{Pattern: selected.prefixPattern, Value: value}
}

var groupReference = regexp.MustCompile(`\$[0-9]`)

// substitution converts RE2's \1 to $1.
func (t *translation) substitution(n *node, pattern string) string {
	text := n.text()
	if groupReference.MatchString(text) {
		n.reject(`a group is written as \1, and a "$" before a digit as %%24`)
	}
	groups := 0
	if re, err := regexp.Compile(pattern); err == nil {
		groups = re.NumSubexp()
	}
	out := []byte(text)
	for i := 0; i+1 < len(out); i++ {
		if out[i] == '\\' && out[i+1] >= '0' && out[i+1] <= '9' {
			out[i] = '$'
			if int(out[i+1]-'0') > groups {
				n.reject("the pattern has no group %c", out[i+1])
			}
		}
	}
	n.check(t.CheckPath("/" + string(out)))
	return string(out)
}

var redirectStatuses = map[string]int{
	"MOVED_PERMANENTLY": http.StatusMovedPermanently, "FOUND": http.StatusFound, "SEE_OTHER": http.StatusSeeOther,
	"TEMPORARY_REDIRECT": http.StatusTemporaryRedirect, "PERMANENT_REDIRECT": http.StatusPermanentRedirect,
}

// redirect reads a config.route.v3.RedirectAction.
func (t *translation) redirect(n *node, selected selection) *routing.Redirect {
	code := n.get("response_code").enum("MOVED_PERMANENTLY", "FOUND", "SEE_OTHER", "TEMPORARY_REDIRECT",
		"PERMANENT_REDIRECT")
	d := &routing.Redirect{Status: redirectStatuses[code], Hostname: host(n.get("host_redirect"))}
	if name, port, err := net.SplitHostPort(d.Hostname); err == nil {
		number, err := strconv.ParseUint(port, 10, 16)
		if err != nil || name == "" {
			n.get("host_redirect").reject("it is not a valid Host")
		}
		d.Hostname = strings.TrimSuffix(d.Hostname, ":"+port)
		d.Port = uint16(number)
	}
	d.Port = cmp.Or(uint16(n.get("port_redirect").number(0, 0, 65535)), d.Port)
	switch kind, field := n.oneOf("https_redirect", "scheme_redirect"); {
	case kind == "https_redirect" && field.flag(false):
		d.Scheme = "https"
	case kind == "scheme_redirect":
		d.Scheme = field.text()
		if d.Scheme != "" && d.Scheme != "http" && d.Scheme != "https" {
			field.reject("only http and https are supported")
		}
	}
	if d.Hostname != "" {
		d.Scheme = cmp.Or(d.Scheme, "http") // Without one, the Service's port would be added.
	}
	strip := n.get("strip_query").flag(false)
	switch kind, field := n.oneOf("path_redirect", "prefix_rewrite", "regex_rewrite"); {
	case kind == "path_redirect":
		t.redirectPath(d, field, strip)
	case strip:
		n.get("strip_query").reject("it is supported only with path_redirect")
		field.skip()
	case field != nil:
		d.Path = t.pathEdit(kind, field, selected)
	}
	return d
}

// redirectPath sets a fixed path. A query in it replaces the request's.
func (t *translation) redirectPath(d *routing.Redirect, n *node, stripQuery bool) {
	target := n.text()
	path, query, hasQuery := strings.Cut(target, "?")
	if !n.check(cmp.Or(t.CheckPath(path), t.CheckPath("/"+query))) {
		return
	}
	switch {
	case !hasQuery && !stripQuery:
		d.Path = &routing.PathEdit{Value: path}
	case d.Hostname != "" && d.Port != 0:
		d.URL = d.Scheme + "://" + d.Hostname + ":" + strconv.Itoa(int(d.Port)) + target
	case d.Hostname != "":
		d.URL = d.Scheme + "://" + d.Hostname + target
	case d.Scheme == "" && d.Port == 0 && !strings.HasPrefix(target, "//"):
		d.URL = target
	default:
		n.reject("replacing the query together with the scheme or port needs host_redirect")
	}
}

// directResponse reads a config.route.v3.DirectResponseAction.
func directResponse(n *node) *routing.Respond {
	r := &routing.Respond{Status: n.need("status").number(0, 200, 599), Body: n.get("body").data(routing.MaxPage)}
	if !utf8.ValidString(r.Body) {
		n.get("body").reject("it must be UTF-8 text")
	}
	return r
}

// hashPolicies reads a route's hash_policy.
func (t *translation) hashPolicies(list *node) (sources []routing.HashSource) {
	for _, n := range list.list(8) {
		source := routing.HashSource{Terminal: n.get("terminal").flag(false)}
		switch kind, field := n.needOne("header", "cookie", "query_parameter", "connection_properties"); kind {
		case "header":
			source.Header = matchedHeader(field.need("header_name"))
		case "cookie":
			source.Cookie = token(field.need("name"))
			source.CookiePath = field.get("path").text()
			if source.CookiePath != "" {
				field.get("path").check(t.CheckPath(strings.ReplaceAll(source.CookiePath, ";", " ")))
			}
			if ttl := field.get("ttl"); ttl != nil {
				source.CookieTTL = new(ttl.duration(0))
			}
		case "query_parameter":
			source.Query = field.need("name").text()
		case "connection_properties":
			source.Source = field.get("source_ip").flag(false)
			if !source.Source {
				continue
			}
		}
		sources = append(sources, source)
	}
	return sources
}
