package ingress

import (
	"cmp"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb/routing"
)

// site is the paths of one host. The host is empty for rules without one.
type site struct {
	host  string
	paths []path
	// copied is set if the paths are those of the rules without a host.
	copied bool
}

type path struct {
	networkingv1.HTTPIngressPath
	// name is the path's position in spec.rules, as "RULE.PATH".
	name string
}

// sites groups the paths by host. A host that is only in spec.tls gets the
// paths without a host, so that it can be redirected to HTTPS.
func (t *translation) sites() (sites []site) {
	index := map[string]int{}
	for i, rule := range t.Spec.Rules {
		if _, known := index[rule.Host]; !known {
			index[rule.Host] = len(sites)
			sites = append(sites, site{host: rule.Host})
		}
		if rule.HTTP == nil {
			continue
		}
		s := &sites[index[rule.Host]]
		for j, p := range rule.HTTP.Paths {
			s.paths = append(s.paths, path{p, fmt.Sprintf("%d.%d", i, j)})
		}
	}
	if _, known := index[""]; !known {
		index[""] = len(sites)
		sites = append(sites, site{})
	}
	for _, a := range t.aliased {
		index[a.Name] = -1 // It gets its host's rules instead.
	}
	for _, entry := range t.Spec.TLS {
		for _, host := range entry.Hosts {
			if _, known := index[host]; !known {
				index[host], sites = len(sites), append(sites, site{host, sites[index[""]].paths, true})
			}
		}
	}
	return sites
}

// hasTLS reports whether spec.tls covers a rule's host.
func (t *translation) hasTLS(host string) bool {
	_, parent, _ := strings.Cut(host, ".")
	return t.inTLS[""] || t.inTLS[host] || t.inTLS["*."+parent]
}

func hostsOf(entries []networkingv1.IngressTLS) map[string]bool {
	hosts := map[string]bool{}
	for _, entry := range entries {
		if len(entry.Hosts) == 0 {
			hosts[""] = true
		}
		for _, host := range entry.Hosts {
			hosts[host] = true
		}
	}
	return hosts
}

// Limits on the parts of an Ingress that multiply. They are checked before the
// rules are built, so that one object cannot exhaust the controller's memory.
// Neither is reached by an Ingress that fits in a row.
const (
	maxRules = 20_000
	maxBytes = 8 * routing.MaxRow
)

// limit closes an Ingress that is far too large, and returns the sites to build.
func (t *translation) limit(sites []site, set *settings) []site {
	var rules, bytes int
	perRule := t.referenced
	for key := range t.read {
		perRule += len(t.Annotations[key])
	}
	if set.auth != nil && set.auth.TLS != nil {
		perRule += len(set.auth.TLS.CAs)
	}
	for _, s := range sites {
		rules += len(s.paths) + len(set.server.locations)
		if t.Spec.DefaultBackend != nil {
			rules++
		}
		if rules <= maxRules {
			for _, p := range s.paths {
				bytes += len(p.Path)
			}
		}
	}
	if rules <= maxRules && bytes+rules*perRule <= maxBytes {
		return sites
	}
	t.warn(ReasonClosed, "the Ingress is too large, because each of its %d rules has a copy of its annotations. Its requests get 503 until it is split", rules)
	t.closed = &routing.Closed{Status: http.StatusServiceUnavailable, Reason: "the Ingress is too large"}
	return slices.DeleteFunc(sites, func(s site) bool { return s.copied })
}

func (t *translation) rules(s *settings) {
	for _, site := range t.limit(t.sites(), s) {
		hasDefault := t.Spec.DefaultBackend != nil && (site.host != "" || s.catchAll)
		if s.appRoot != "" && s.canary == nil && (len(site.paths) > 0 || hasDefault) {
			root := routing.Rule{Name: "app-root", Host: site.host, Matches: []routing.Match{{Path: "/", PathType: routing.Exact}}, Closed: t.closed}
			to := &routing.Redirect{Status: http.StatusFound, Path: &routing.PathEdit{Value: s.appRoot}}
			root.Filters = slices.Concat(t.httpsFilter(s, site.host), s.hostFilters(), []routing.Filter{{Redirect: to}})
			root.RedirectTLSHosts = t.followsHost(s, site.host)
			root.HSTS = s.hsts
			t.Rules = append(t.Rules, root)
		}
		addLocations(t, site, s)
		rewrites := s.rewrites(site.paths)
		for _, p := range site.paths {
			rule := routing.Rule{Name: p.name, Host: site.host}
			if m, ok := t.match(p, s, rewrites); ok {
				rule.Matches = append([]routing.Match{m}, t.stringPrefix(p, m, s)...)
				t.add(rule, p.Backend, s)
			} else if s.canary == nil || s.guarded() || t.closed != nil {
				// Its requests would fall through to another backend, or to a rule without the controls.
				rule.Matches = []routing.Match{{Path: literalStart(p.Path), PathType: routing.RegexPrefix}}
				rule.Closed = &routing.Closed{Status: http.StatusServiceUnavailable, Reason: "a path is invalid"}
				t.Rules = append(t.Rules, rule)
			}
		}
		if hasDefault {
			t.add(routing.Rule{Name: "default", Host: site.host, Default: true}, *t.Spec.DefaultBackend, s)
		}
	}
}

// challenge matches the literal paths of ACME's HTTP-01 challenges.
var challenge = regexp.MustCompile(`^/\.well-known/acme-challenge(/[a-zA-Z0-9_-]*)?$`)

// expressionSyntax is what gives an expression away. Dots are common in paths.
const expressionSyntax = `\+*?()|[]{}^$`

// match returns a path's match, or false after a warning. rewrites is
// [settings.rewrites] for its host.
func (t *translation) match(p path, s *settings, rewrites bool) (routing.Match, bool) {
	m := routing.Match{Path: cmp.Or(p.Path, "/"), PathType: routing.Prefix}
	specific := p.PathType == nil || *p.PathType == networkingv1.PathTypeImplementationSpecific
	// An ImplementationSpecific path is a string prefix in ingress-nginx either way.
	regex := s.regex || (s.target != nil && s.canary == nil && (rewrites || specific))
	switch isChallenge := challenge.MatchString(p.Path); {
	case regex && !isChallenge, specific && !t.cilium && strings.ContainsAny(p.Path, expressionSyntax):
		m.PathType = routing.RegexPrefix
	case specific && t.cilium && p.Path != "":
		m.PathType = routing.Regex
	case !specific && *p.PathType == networkingv1.PathTypeExact:
		m.PathType = routing.Exact
	}
	if m.PathType == routing.Regex || m.PathType == routing.RegexPrefix {
		if err := t.CheckRegex(m.Path); err != nil {
			t.warn(ReasonRule, "a path is not served, and the requests that it may mean get 503: %v", err)
			return m, false
		}
	} else if m.Path[0] != '/' {
		t.warn(ReasonRule, "path %.100q is not served, because it does not start with /", p.Path)
		return m, false
	}
	return m, true
}

// stringPrefix returns the match that an ImplementationSpecific path has besides m.
// In ingress-nginx, "/login" also matches "/login.php".
func (t *translation) stringPrefix(p path, m routing.Match, s *settings) []routing.Match {
	specific := p.PathType == nil || *p.PathType == networkingv1.PathTypeImplementationSpecific
	switch {
	case !specific || m.PathType != routing.Prefix || strings.HasSuffix(m.Path, "/") || challenge.MatchString(m.Path):
		return nil
	case (s.guarded() || t.closed != nil) && s.canary == nil && t.CheckRegex(m.Path) == nil:
		// This ignores case, so that no spelling of a guarded path reaches an open rule.
		return []routing.Match{{Path: m.Path, PathType: routing.RegexPrefix}}
	}
	return []routing.Match{{Path: m.Path, PathType: routing.StringPrefix}}
}

// isLiteral reports whether a path is also a valid expression that matches itself.
func isLiteral(path string) bool {
	return !strings.ContainsAny(path, expressionSyntax) && utf8.ValidString(path)
}

// literalStart returns an expression for the start of every path that a
// malformed one could have been meant to match.
func literalStart(expression string) string {
	depth := 0
	for _, c := range expression {
		switch {
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == '|' && depth <= 0:
			return "/"
		}
	}
	start := strings.TrimPrefix(expression, "^")
	if end := strings.IndexAny(start, expressionSyntax+"."); end > 0 && strings.Contains("*?{", start[end:end+1]) {
		start = start[:end-1]
	} else if end >= 0 {
		start = start[:end]
	}
	return "/" + strings.ToValidUTF8(strings.TrimPrefix(start, "/"), "")
}

// add completes a rule that has its host and match.
func (t *translation) add(rule routing.Rule, backend networkingv1.IngressBackend, s *settings) {
	var m routing.Match
	if !rule.Default {
		m = rule.Matches[0]
	}
	switch {
	case s.canary != nil && t.closed != nil:
		return
	case s.canary != nil:
		// The main Ingress's annotations may have made the path an expression.
		if (m.PathType == routing.Prefix || m.PathType == routing.Exact) && t.CheckRegex(m.Path) == nil {
			rule.Matches = append(rule.Matches, routing.Match{Path: m.Path, PathType: routing.RegexPrefix})
		}
		rule.Canary, rule.Backends, rule.Hash = s.canary, t.backend(backend, s), s.hash
	case t.closed != nil:
		rule.Closed = t.closed
	default:
		rule.Filters, rule.Closed = t.filters(s, rule.Host, m)
		if rule.Closed != nil {
			break
		}
		// A rule that only redirects often names a Service that does not exist.
		if s.redirect == nil || challenge.MatchString(m.Path) {
			rule.Backends = t.backend(backend, s)
		}
		rule.Timeout, rule.IdleTimeout, rule.MaxBody, rule.Session = s.timeout, s.idle, s.maxBody, sessionAt(s.session, m)
		rule.RedirectTLSHosts = t.followsHost(s, rule.Host) && !challenge.MatchString(m.Path)
		rule.AnyHeaderNames = s.anyHeaderNames
		rule.HSTS = s.hsts
		rule.Hash = s.hash
		rule.Retry = s.retry
	}
	t.Rules = append(t.Rules, rule)
}

// sessionAt gives a cookie without a path that of its rule.
func sessionAt(session *routing.Session, m routing.Match) *routing.Session {
	if session == nil || session.Path != "" {
		return session
	}
	s := *session
	s.Path = "/"
	if (m.PathType == routing.Prefix || m.PathType == routing.Exact) && validCookiePath(m.Path) {
		s.Path = m.Path
	}
	return &s
}

func (t *translation) httpsFilter(s *settings, host string) []routing.Filter {
	if s.redirectAll || (s.redirectTLS && t.hasTLS(host)) {
		return []routing.Filter{toHTTPS}
	}
	return nil
}

// followsHost reports whether other Ingresses decide if a rule redirects to
// HTTPS. As in ingress-nginx, any of them can give the host a certificate, and
// ssl-redirect of the rule's own Ingress applies.
func (t *translation) followsHost(s *settings, host string) bool {
	return s.redirectTLS && t.httpsFilter(s, host) == nil
}

// passthrough forwards each host's TLS connections to the backend of its path
// "/", and redirects its plain HTTP.
func (t *translation) passthrough(s *settings) {
	if s.guarded() || len(s.limits) > 0 || len(s.server.locations) > 0 {
		t.close("for TLS passthrough", "cannot be combined with source ranges, limits, locations or authentication. "+
			"Have the backend enforce them")
	}
	for _, site := range t.sites() {
		backend := t.Spec.DefaultBackend
		for _, p := range site.paths {
			switch {
			case site.host == "":
				t.warn(ReasonRule, "a rule without a host is not served, because TLS passthrough selects by host")
			case p.Path == "" || p.Path == "/":
				backend = &p.Backend
			default:
				t.warn(ReasonRule, "path %.100q is not served, because TLS passthrough supports only the path /", p.Path)
			}
		}
		if site.host == "" || backend == nil {
			continue
		}
		rule := routing.Rule{Host: site.host, Closed: t.closed}
		if t.closed == nil {
			rule.Backends = t.backend(*backend, &settings{})
			rule.Backends[0].HTTP2 = false
			rule.Backends[0].TLS = nil
		}
		t.Passthrough = append(t.Passthrough, rule)
		if s.redirectTLS || s.redirectAll {
			t.Rules = append(t.Rules, routing.Rule{Name: "redirect", Host: site.host, Filters: []routing.Filter{toHTTPS}})
		}
	}
}
