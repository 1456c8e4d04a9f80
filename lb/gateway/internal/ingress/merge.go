package ingress

import (
	"net/http"
	"reflect"
	"slices"

	"causeway/lb/routing"
)

// Neighbors describes all Ingresses of a load balancer, the asking one included.
type Neighbors interface {
	// Settings returns what they ask of a host, the oldest Ingress's first.
	Settings(host string) []HostSettings
	// Alias returns the oldest claim to a name, or false if it is a rule's host.
	Alias(name string) (Alias, bool)
	// HasRoot reports whether a rule matches all paths of a host, and HasDefault
	// whether the host has a default backend.
	HasRoot(host string) bool
	HasDefault(host string) bool
	// UsesRegex reports whether a host is among the [Result.RegexHosts] of an Ingress
	// in the asking one's namespace.
	UsesRegex(host string) bool
}

// merge is the state of one call of [Result.Merged].
type merge struct {
	Result
	neighbors       Neighbors
	others          map[string][]HostSettings
	ownCertificates int
	warnings        []Warning
}

// Merged returns a copy of r to which the settings of its hosts apply, and the
// warnings that result from them.
func (r Result) Merged(neighbors Neighbors) (Result, []Warning) {
	m := &merge{Result: r, neighbors: neighbors, others: map[string][]HostSettings{}}
	m.ownCertificates = len(r.Certificates)
	m.Certificates = slices.Clip(r.Certificates)
	m.TLSHosts = slices.Clip(r.TLSHosts)
	m.Rules, m.Passthrough = m.inherit(r.Rules, false), m.inherit(r.Passthrough, true)
	m.fenceHosts()
	m.addAliases()
	return m.Result, m.warnings
}

func (m *merge) warn(reason, message string) {
	if w := (Warning{reason, message}); !slices.Contains(m.warnings, w) {
		m.warnings = append(m.warnings, w)
	}
}

// settingsOf returns the settings that apply to the rules of a host.
func (m *merge) settingsOf(host string) []HostSettings {
	all, known := m.others[host]
	if !known {
		all = m.neighbors.Settings(host)
		if m.copied[host] {
			all = slices.Concat(all, m.neighbors.Settings(""))
		}
		m.others[host] = all
	}
	return all
}

// oldest returns the first settings of a host that meet a condition, unless they
// are the Ingress's own, which its rules have already.
func (m *merge) oldest(host string, has func(HostSettings) bool) (HostSettings, bool) {
	all := m.settingsOf(host)
	if i := slices.IndexFunc(all, has); i >= 0 && all[i].Ingress != m.id {
		return all[i], true
	}
	return HostSettings{}, false
}

func (m *merge) inherit(rules []routing.Rule, passthrough bool) (out []routing.Rule) {
	reported := map[Guard]bool{}
	for _, rule := range rules {
		g, closed := m.guardOf(&rule, passthrough)
		switch {
		case closed && rule.Canary == nil:
			out = append(out, Closed(rule, g.closed()))
		case closed:
		case passthrough || rule.Closed != nil || IsChallenge(rule):
			out = append(out, rule)
		default:
			m.inheritBackendTLS(&rule)
			if rule.Canary == nil {
				m.inheritFilters(&rule)
			}
			out = append(out, rule)
		}
		if closed && !reported[g] {
			reported[g], m.warnings = true, append(m.warnings, g.warning(rule.Host))
		}
		if len(out) > 0 && m.guarded && !passthrough && rule.Canary == nil {
			m.followRegex(&out[len(out)-1])
		}
	}
	return out
}

// guardOf returns another Ingress's access control that a rule cannot enforce.
func (m *merge) guardOf(rule *routing.Rule, passthrough bool) (Guard, bool) {
	for _, s := range m.settingsOf(rule.Host) {
		g := s.Guard
		if passthrough && s.ClientCertificate != nil {
			g = &Guard{Ingress: s.Ingress, Annotation: nginx + "auth-tls-secret"}
		}
		if g != nil && s.Ingress != m.id && g.covers(rule) {
			return *g, true
		}
	}
	return Guard{}, false
}

// inheritFilters adds the oldest Ingress's client certificate check and
// server-snippet, as in ingress-nginx. Unlike there, the rule's own apply as well,
// so that no other namespace can switch them off.
func (m *merge) inheritFilters(rule *routing.Rule) {
	var inherited []routing.Filter
	s, ok := m.oldest(rule.Host, func(s HostSettings) bool { return s.ClientCertificate != nil })
	if own := m.Shared[rule.Host].ClientCertificate; ok && !reflect.DeepEqual(own, s.ClientCertificate) {
		inherited = []routing.Filter{{ClientCertificate: s.ClientCertificate}}
		if own != nil {
			m.warn(ReasonConflict, s.Ingress.String()+" has other auth-tls annotations for a shared host. Clients must "+
				"meet both, whereas ingress-nginx applies only the older Ingress's: make them the same")
		}
	}
	s, ok = m.oldest(rule.Host, func(s HostSettings) bool { return s.Headers != nil })
	if ok && !reflect.DeepEqual(m.Shared[rule.Host].Headers, s.Headers) {
		inherited = append(inherited, s.Headers...)
	}
	if inherited == nil {
		return
	}
	at := 0
	if len(rule.Filters) > 0 && rule.Filters[0] == toHTTPS {
		at = 1
	}
	rule.Filters = slices.Concat(rule.Filters[:at], inherited, rule.Filters[at:])
}

// inheritBackendTLS gives a TLS backend its host's proxy-ssl settings, unless the
// Ingress has its own, or a BackendTLSPolicy verifies the backend.
func (m *merge) inheritBackendTLS(rule *routing.Rule) {
	if m.ownBackendTLS || len(rule.Backends) != 1 || rule.Backends[0].TLS == nil || !rule.Backends[0].TLS.Unverified {
		return
	}
	if s, ok := m.oldest(rule.Host, func(s HostSettings) bool { return s.BackendTLS != nil }); ok {
		b := rule.Backends[0]
		tls := *s.BackendTLS
		if s.Ingress.Namespace != m.id.Namespace {
			// It would let this namespace connect anywhere with the other's identity.
			tls.ClientCertificate = routing.ID{}
		}
		b.TLS = tlsTo(b, tls)
		rule.Backends = []routing.Backend{b}
	}
}

// followRegex widens a path with access controls as ingress-nginx does once any
// Ingress of the host uses expressions: "/ADMIN" must not reach that Ingress's rule.
func (m *merge) followRegex(rule *routing.Rule) {
	isRegex := func(match routing.Match) bool { return match.PathType == routing.RegexPrefix }
	if len(rule.Matches) == 0 || slices.ContainsFunc(rule.Matches, isRegex) || IsChallenge(*rule) {
		return
	}
	if path := rule.Matches[0].Path; path != "/" && isLiteral(path) && m.neighbors.UsesRegex(rule.Host) {
		rule.Matches = append(slices.Clip(rule.Matches), routing.Match{Path: path, PathType: routing.RegexPrefix})
	}
}

// fenceHosts keeps the unmatched paths of a host with client certificates from
// reaching the rules of a wildcard, or those without a host, which ask for none.
func (m *merge) fenceHosts() {
	open := func(host string) bool {
		asks := func(s HostSettings) bool { return s.ClientCertificate != nil }
		return host != "" && slices.ContainsFunc(m.settingsOf(host), asks) && !m.neighbors.HasRoot(host)
	}
	for _, rule := range slices.Clone(m.Rules) {
		if rule.Default && open(rule.Host) {
			rule.Default = false
			m.Rules = append(m.Rules, rule)
		}
	}
	for _, host := range m.Hosts {
		c := m.Shared[host].ClientCertificate
		if c != nil && open(host) && !m.neighbors.HasDefault(host) {
			notFound := &routing.Respond{Status: http.StatusNotFound}
			m.Rules = append(m.Rules, routing.Rule{
				Name: "host", Host: host, RedirectTLSHosts: true,
				Filters: []routing.Filter{{ClientCertificate: c}, {Respond: notFound}},
			})
		}
	}
}
