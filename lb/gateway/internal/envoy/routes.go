package envoy

import (
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/routing"
)

// scope is what a route inherits from the connection manager, the route
// configuration and its virtual host. Each level changes a copy.
type scope struct {
	// first run before filters, whatever the route says.
	first       []routing.Filter
	filters     []httpFilter
	idleTimeout time.Duration
	anyPort     bool
	domains     []string
	// edits has each level's header changes, in the order in which they apply.
	edits []routing.Filter
	// innermostWins applies a level's edits after those of the levels around it.
	innermostWins bool
	retry         retryPolicy
	mirrors       []routing.Filter
}

// enter returns the scope inside a route configuration, virtual host or route.
func (t *translation) enter(s scope, n *node) scope {
	n.harmless("metadata")
	s.edits = s.withEdits(t.headerEdits(n))
	s.filters = t.overrideFilters(s.filters, n.get("typed_per_filter_config"))
	return s
}

func (s *scope) withEdits(inner []routing.Filter) []routing.Filter {
	if s.innermostWins {
		return slices.Concat(s.edits, inner)
	}
	return slices.Concat(inner, s.edits)
}

// routeConfiguration translates a config.route.v3.RouteConfiguration.
func (t *translation) routeConfiguration(n *node, s scope) (rules []routing.Rule) {
	n.harmless("name", "validate_clusters", "max_direct_response_body_size_bytes")
	n.off("ignore_path_parameters_in_path_matching")
	s.innermostWins = n.get("most_specific_header_mutations_wins").flag(false)
	s.anyPort = n.get("ignore_port_in_host_matching").flag(false) || s.anyPort
	s = t.enter(s, n)
	s.mirrors = t.mirrors(n, nil)
	seen := map[string]bool{}
	for i, host := range n.get("virtual_hosts").list(maxRules) {
		s.domains = t.domains(host.need("domains"), seen, s.anyPort)
		rules = append(rules, t.virtualHost(host, strconv.Itoa(i), s)...)
	}
	if len(rules) == 0 {
		rules = []routing.Rule{notFound("0", nil)}
	}
	return rules
}

// notFound keeps the requests for a virtual host without routes from other hosts.
func notFound(name string, domains []string) routing.Rule {
	closed := &routing.Closed{Status: http.StatusNotFound, Reason: "there are no routes"}
	return routing.Rule{Name: name, Domains: domains, Closed: closed}
}

func (t *translation) domains(list *node, seen map[string]bool, anyPort bool) (domains []string) {
	for _, n := range list.list(100) {
		domain := strings.ToLower(n.text())
		rest := strings.TrimPrefix(domain, "*")
		if rest == domain {
			rest = strings.TrimSuffix(domain, "*")
		}
		switch {
		case domain == "" || strings.Contains(rest, "*") || !httpguts.ValidHostHeader(rest):
			n.reject(`it must be a host name with an optional port, "*SUFFIX", "PREFIX*" or "*"`)
		case seen[domain]:
			n.reject("domain %.128q is listed twice", domain)
		case anyPort && domain != "*" && (strings.HasPrefix(domain, "*") || strings.Contains(domain, ":")):
			n.reject("a port or a leading wildcard is not supported while the port is ignored in matching")
		}
		seen[domain] = true
		domains = append(domains, domain)
		if anyPort && !strings.HasSuffix(domain, "*") {
			domains = append(domains, domain+":*")
		}
	}
	return domains
}

func (t *translation) virtualHost(n *node, index string, s scope) (rules []routing.Rule) {
	n.harmless("name", "virtual_clusters", "per_request_buffer_limit_bytes", "request_body_buffer_limit")
	n.unsupported("use the local rate limit filter, without descriptors", "rate_limits")
	n.off("include_request_attempt_count", "include_attempt_count_in_response", "include_is_timeout_retry_header")
	n.get("require_tls").enum("NONE")
	s = t.enter(s, n)
	s.filters = t.overrideCORS(s.filters, n.get("cors"))
	s.mirrors, s.retry = t.mirrors(n, s.mirrors), t.retryPolicy(n.get("retry_policy"), s.retry)
	routes := n.get("routes").list(maxRules)
	for i, route := range routes {
		if t.exhausted() {
			route.skip()
			continue
		}
		for _, rule := range t.route(route, index+"."+strconv.Itoa(i), s) {
			if t.charge(route, rule) {
				rules = append(rules, rule)
			}
		}
	}
	if len(routes) == 0 {
		rules = append(rules, notFound(index, s.domains))
	}
	return rules
}

func (t *translation) exhausted() bool {
	return t.rules > maxRules || t.regexes > maxRegexes || t.bytes > routing.MaxRow
}

// charge counts a rule towards the object's limits, and reports whether it fits.
// Each rule repeats what it inherits, so rows can be far larger than the object.
func (t *translation) charge(route *node, rule routing.Rule) bool {
	if t.exhausted() {
		return false
	}
	encoded, _ := json.Marshal(rule) // Rows always encode.
	t.rules, t.bytes, t.regexes = t.rules+1, t.bytes+len(encoded), t.regexes+countRegexes(rule)
	if t.exhausted() {
		route.complain("with this route, the object exceeds %d routes, %d regular expressions or %d bytes of "+
			"translated configuration: split it", maxRules, maxRegexes, routing.MaxRow)
	}
	return !t.exhausted()
}

func countRegexes(rule routing.Rule) (n int) {
	for _, m := range rule.Matches {
		if m.PathType == routing.Regex || m.PathType == routing.RegexPrefix {
			n++
		}
		for _, field := range slices.Concat(m.Headers, m.Query) {
			if field.Regex {
				n++
			}
		}
	}
	for _, f := range rule.Filters {
		if (f.Rewrite != nil && f.Rewrite.Path != nil && f.Rewrite.Path.Pattern != "") ||
			(f.Redirect != nil && f.Redirect.Path != nil && f.Redirect.Path.Pattern != "") {
			n++
		}
		if a := f.ExternalAuth; a != nil {
			for _, name := range slices.Concat(a.RequestHeaders, a.BackendHeaders, a.DeniedHeaders, a.AdmittedHeaders) {
				if name.Type == routing.Regex {
					n++
				}
			}
		}
	}
	return n
}

// route translates a config.route.v3.Route. It becomes several rules if a filter
// treats some of its paths differently.
func (t *translation) route(n *node, index string, s scope) (rules []routing.Rule) {
	n.harmless("stat_prefix", "decorator", "tracing", "per_request_buffer_limit_bytes", "request_body_buffer_limit")
	rule := routing.Rule{Name: n.get("name").text(), Domains: s.domains}
	if rule.Name == "" || len(rule.Name) > 253 {
		rule.Name = index
	}
	s = t.enter(s, n)
	selected := t.match(n.need("match"))
	kind, action := n.needOne("route", "redirect", "direct_response")
	if kind == "route" {
		s.filters = t.overrideCORS(s.filters, action.get("cors"))
	}
	parts := variants(n, selected.Match, s.filters)
	selected.split = len(parts) > 1
	var last []routing.Filter
	switch kind {
	case "route":
		last = t.forward(action, &rule, s, selected)
	case "redirect":
		last = append(responseEdits(s.edits), routing.Filter{Redirect: t.redirect(action, selected)})
	case "direct_response":
		last = append(responseEdits(s.edits), routing.Filter{Respond: directResponse(action)})
	}
	for _, v := range parts {
		rule.Matches = []routing.Match{v.match}
		rule.Filters = slices.Concat(s.first, v.filters, last)
		rules = append(rules, rule)
	}
	return rules
}
