package ingress

import (
	"cmp"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"causeway/lb"
	"causeway/lb/routing"
)

// prefixes parses a list of CIDRs and addresses, and closes the rules if it is
// malformed.
func (t *translation) prefixes(a annotation) (all []netip.Prefix) {
	for _, item := range list(a.value) {
		p, err := netip.ParsePrefix(item)
		if address, notOne := netip.ParseAddr(item); notOne == nil {
			p, err = address.Prefix(address.BitLen())
		}
		if err != nil || p.Addr().Is4In6() {
			t.close(a.key, annotation{value: item}.mustBe("a comma-separated list of CIDRs or IP addresses"))
			return nil
		}
		all = append(all, p.Masked())
	}
	return all
}

func (t *translation) sources() *routing.Sources {
	allow := t.get(nginx+"allowlist-source-range", nginx+"whitelist-source-range")
	s := &routing.Sources{Allow: t.prefixes(allow), Deny: t.prefixes(t.get(nginx + "denylist-source-range"))}
	if allow.set() && len(list(allow.value)) == 0 {
		t.close(allow.key, "is empty")
	}
	if s.Allow == nil && s.Deny == nil {
		return nil
	}
	return s
}

// maxRate keeps a rate times the burst multiplier within an int.
const maxRate = 1 << 30

func (t *translation) limits() (limits []routing.Filter) {
	const status = http.StatusServiceUnavailable
	multiplier := t.number(t.get(nginx+"limit-burst-multiplier"), 1, maxRate, 5)
	exempt := t.prefixes(t.get(nginx+"limit-allowlist", nginx+"limit-whitelist"))
	for _, kind := range []struct {
		name string
		per  time.Duration
	}{{"limit-connections", 0}, {"limit-rpm", time.Minute}, {"limit-rps", time.Second}} {
		a := t.get(nginx + kind.name)
		switch n, err := strconv.Atoi(a.value); {
		case !a.set():
		case err != nil || n < 0 || n > maxRate:
			t.close(a.key, a.mustBe("a number of requests"))
		case n > 0 && kind.per == 0:
			// nginx counts a connection only while it has a request in progress.
			limit := &routing.ConnectionLimit{Requests: n, Status: status, Exempt: exempt}
			limits = append(limits, routing.Filter{ConnectionLimit: limit})
		case n > 0:
			limit := &routing.RateLimit{
				Requests: n, Per: kind.per, Burst: n * multiplier, Status: status, Exempt: exempt,
			}
			limits = append(limits, routing.Filter{RateLimit: limit})
		}
	}
	return limits
}

var (
	ownHost     = regexp.MustCompile(`^(https?://)\$\{?(?:best_http_host|http_host|host)\}?([:/?]|$)`)
	authMethods = []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}
)

var knownVariables = "The supported variables are $" + strings.Join(routing.Variables, ", $") +
	", $http_NAME, $cookie_NAME and $arg_NAME"

func isURLTemplate(text string) bool { return visible(text) && routing.UnknownVariable(text) == "" }

// auth reads the auth-url annotations. Its messages do not quote the URLs,
// which may contain a token.
func (t *translation) auth() *routing.Auth {
	address := t.get(nginx + "auth-url")
	method := t.get(nginx + "auth-method")
	signIn := t.get(nginx + "auth-signin")
	headers := t.get(nginx + "auth-response-headers")
	parameter := t.get(nginx + "auth-signin-redirect-param")
	if !address.set() {
		if signIn.set() {
			t.close(signIn.key, "is set without auth-url")
		}
		return nil
	}
	a := &routing.Auth{URL: address.value, Method: strings.ToUpper(method.value), ResponseHeaders: list(headers.value)}
	a.Headers, a.AlwaysSetCookie = t.authHeaders(), t.flag(t.get(nginx+"auth-always-set-cookie"), false, false)
	if !isURLTemplate(a.URL) {
		t.close(address.key, "must be a URL. "+knownVariables)
	}
	if a.Method != "" && !slices.Contains(authMethods, a.Method) {
		t.close(method.key, method.mustBe("an HTTP method"))
	}
	if slices.ContainsFunc(a.ResponseHeaders, func(name string) bool { return !httpguts.ValidHeaderFieldName(name) }) {
		t.close(headers.key, headers.mustBe("a comma-separated list of header names"))
	}
	a.TLS = t.authTLS()
	if signIn.value == "" {
		return a
	}
	if !isURLTemplate(signIn.value) ||
		!hasAnyPrefix(signIn.value, "http://", "https://", "$scheme://", "$pass_access_scheme://", "/") {
		t.close(signIn.key, "must be a URL. "+knownVariables)
	}
	a.SignIn = withReturnURL(signIn.value, url.QueryEscape(cmp.Or(parameter.value, "rd")))
	return a
}

// authTLS returns how to verify the server of an https auth-url, or nil for the
// default.
func (t *translation) authTLS() *routing.BackendTLS {
	if secret := t.get(authCASecret); secret.set() {
		cas, err := t.Resolver.CAs(routing.ID{Kind: routing.KindSecret, Namespace: t.Namespace, Name: secret.value})
		if err != nil {
			t.close(secret.key, "cannot be used: "+err.Error())
		}
		return &routing.BackendTLS{CAs: cas}
	}
	if verify := t.getOrClass(authVerify); verify.set() {
		return &routing.BackendTLS{Unverified: !t.flag(verify, true, true)}
	}
	return nil
}

// withReturnURL adds the parameter that tells the sign-in page where the client
// was going, unless the URL has it.
func withReturnURL(signIn, parameter string) string {
	_, query, hasQuery := strings.Cut(signIn, "?")
	if strings.Contains("&"+query, "&"+parameter+"=") {
		return signIn
	}
	separator := "?"
	if hasQuery {
		separator = "&"
	}
	return signIn + separator + parameter + "=$scheme://$http_host$escaped_request_uri"
}

// authFor returns the filter for the rules of one host, or what they respond
// with instead. A client must never choose the server that admits it, so $host
// can be the URL's host only where the rule fixes it.
func (t *translation) authFor(a *routing.Auth, host string) (*routing.Auth, *routing.Closed) {
	const key = nginx + "auth-url"
	filter := *a
	// Nor must it choose plain HTTP.
	if rest, ok := strings.CutPrefix(filter.URL, "$scheme://"); ok && t.hasTLS(host) {
		filter.URL = "https://" + rest
	}
	if host != "" && !strings.HasPrefix(host, "*") {
		filter.URL = ownHost.ReplaceAllString(filter.URL, "${1}"+host+"${2}")
	}
	u, err := url.Parse(filter.URL)
	switch {
	case err != nil || !isHTTP(u) || u.Hostname() == "" || u.User != nil:
		return nil, t.closing(key, "must be an http or https URL without a user name")
	case strings.Contains(u.Host, "$"):
		return nil, t.closing(key, "may have a variable as its host only if that is $host and the rule has a host without a wildcard")
	case nodeLocal(u.Hostname()):
		return nil, t.closing(key, "must not name a loopback or link-local address")
	}
	port, err := portOf(u)
	if err != nil {
		return nil, t.closing(key, "has an invalid port")
	}
	if service, ok := t.serviceOf(u.Hostname()); ok {
		b := t.Resolver.Backend(service, port)
		if b.Invalid != "" {
			return nil, t.closing(key, "cannot be used: "+b.Invalid)
		}
		if b.External != "" {
			return nil, t.closing(key, "names an ExternalName Service. Use the server's own name in the URL")
		}
		b.Weight = 1
		if u.Scheme == "https" && (b.TLS == nil || (a.TLS != nil && a.TLS.CAs != "")) {
			b.TLS = &routing.BackendTLS{Hostname: u.Hostname(), Unverified: true}
			if a.TLS != nil {
				b.TLS.CAs = a.TLS.CAs
				b.TLS.Unverified = a.TLS.Unverified
			}
		}
		filter.Backend = &b
		filter.TLS = nil
	}
	return &filter, nil
}

// nodeLocal reports whether a host is private to the node, in whose network
// namespace the gateway runs.
func nodeLocal(host string) bool {
	if a, err := netip.ParseAddr(host); err == nil {
		a = a.Unmap()
		return a.IsLoopback() || a.IsLinkLocalUnicast() || a.IsUnspecified()
	}
	return strings.HasSuffix("."+strings.ToLower(strings.TrimSuffix(host, ".")), ".localhost")
}

// serviceOf returns the Service that a host name stands for in cluster DNS.
// Names that could also be public count only if the Service exists.
func (t *translation) serviceOf(host string) (lb.Name, bool) {
	labels := strings.Split(strings.ToLower(strings.TrimSuffix(host, ".")), ".")
	if len(labels) == 1 {
		labels = append(labels, t.Namespace)
	}
	name := lb.Name{Namespace: labels[1], Name: labels[0]}
	switch domain := strings.Join(labels[2:], "."); {
	case domain == "svc" || domain == "svc.cluster.local":
		return name, true
	case domain == "" || labels[2] == "svc":
		return name, t.Resolver.HasService(name)
	}
	return name, false
}
