package ingress

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb/routing"
)

// This file holds what an Ingress means for the other Ingresses of its hosts.
// ingress-nginx merges them into one server block, where some settings apply to
// all paths.

// HostSettings is what one Ingress asks of all Ingresses of a host.
type HostSettings struct {
	Ingress           routing.ID
	Guard             *Guard
	ClientCertificate *routing.ClientCertificate
	BackendTLS        *routing.BackendTLS
	// Headers has the filters of a server-snippet.
	Headers []routing.Filter
	Aliases []Alias
}

// Guard is an access control that ingress-nginx applies to a whole host, and that
// Causeway cannot enforce.
type Guard struct {
	Ingress    routing.ID
	Annotation string
	// TLSBackends is set if it concerns only the rules with HTTPS or GRPCS backends.
	TLSBackends bool
}

// noteGuard records an unenforceable access control if it applies to whole hosts.
func (t *translation) noteGuard(key string, s *settings) {
	g := Guard{Ingress: t.id, Annotation: key}
	switch _, name, _ := strings.Cut(key, "/"); {
	case strings.HasPrefix(name, "auth-tls-"):
	case strings.HasPrefix(name, "server-snippet") && s.canary == nil: // ingress-nginx ignores a canary's.
	case key == nginx+"proxy-ssl-verify" && t.Annotations[nginx+"proxy-ssl-secret"] != "":
		g.TLSBackends = true
	default:
		return
	}
	if t.guard == nil || t.guard.TLSBackends {
		t.guard = &g
	}
}

func (t *translation) hasHostlessRule() bool {
	return slices.ContainsFunc(t.Spec.Rules, func(r networkingv1.IngressRule) bool { return r.Host == "" })
}

// ruleHosts returns [Result.Hosts]. An ACME solver must not take a name from an alias.
func ruleHosts(ing *networkingv1.Ingress) (hosts []string) {
	ordinary := func(p networkingv1.HTTPIngressPath) bool { return !challenge.MatchString(p.Path) }
	for _, rule := range ing.Spec.Rules {
		if rule.HTTP == nil || slices.ContainsFunc(rule.HTTP.Paths, ordinary) {
			hosts = append(hosts, rule.Host)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// Challenges returns the rules of an Ingress that only solves ACME challenges.
func (r Result) Challenges() []routing.Rule {
	if slices.ContainsFunc(r.Rules, func(rule routing.Rule) bool { return !IsChallenge(rule) || rule.Closed != nil }) {
		return nil
	}
	return r.Rules
}

// describeHosts fills in what other Ingresses depend on. It follows the rules.
func (t *translation) describeHosts(s *settings) {
	hostless := t.hasHostlessRule()
	shared := t.hostSettings(s)
	t.copied = map[string]bool{}
	t.Shared = map[string]HostSettings{}
	t.guarded = s.guarded() || t.closed != nil
	t.ownBackendTLS = s.backendTLS != nil
	for _, site := range t.sites() {
		if site.copied {
			t.copied[site.host] = true
		}
		// ingress-nginx ignores a canary's spec.tls, and gives a wildcard
		// certificate only to the hosts of its own Ingress's rules.
		unusedWildcard := site.copied && strings.HasPrefix(site.host, "*")
		if site.host != "" && t.hasTLS(site.host) && s.canary == nil && !unusedWildcard {
			t.TLSHosts = append(t.TLSHosts, site.host)
		}
		if len(site.paths) > 0 && s.canary == nil && (s.regex || s.rewrites(site.paths)) {
			t.RegexHosts = append(t.RegexHosts, site.host)
		}
		if shared == nil || ((site.host == "" || site.copied) && !hostless) {
			continue
		}
		t.Shared[site.host] = *shared
		if site.host != "" && t.guard != nil && !t.guard.TLSBackends {
			// The host's other paths must not reach the rules of a wildcard, those
			// without a host, or a default backend.
			t.Rules = append(t.Rules, routing.Rule{Name: "host", Host: site.host, Closed: t.guard.closed()})
		}
	}
	for _, a := range t.aliased {
		settings := t.Shared[a.Host]
		settings.Ingress = t.id
		settings.Aliases = append(settings.Aliases, a)
		t.Shared[a.Host] = settings
		if t.inTLS[a.Name] {
			t.TLSHosts = append(t.TLSHosts, a.Name)
		}
	}
	t.RedirectUnmatched = len(t.TLSHosts) > 0 && (s.redirectTLS || s.redirectAll)
}

// hostSettings returns the settings for each of the Ingress's hosts, or nil.
func (t *translation) hostSettings(s *settings) *HostSettings {
	h := &HostSettings{Ingress: t.id, Guard: t.guard, ClientCertificate: s.clientCertificate}
	if tls := s.backendTLS; tls != nil && (tls.CAs != "" || tls.ClientCertificate != routing.ID{}) {
		h.BackendTLS = tls
	}
	// A server-snippet that closes the host may have malformed headers.
	if s.canary == nil && (t.guard == nil || t.guard.TLSBackends) {
		h.Headers = s.serverHeaders()
	}
	if h.Guard == nil && h.ClientCertificate == nil && h.BackendTLS == nil && h.Headers == nil {
		return nil
	}
	return h
}

func (g Guard) closed() *routing.Closed {
	reason := fmt.Sprintf("annotation %s of %s cannot be enforced", g.Annotation, g.Ingress)
	return &routing.Closed{Status: http.StatusServiceUnavailable, Reason: reason, Guards: true}
}

// covers reports whether a rule would serve requests without the access control.
// Challenges stay open, so that the host's certificate is still renewed.
func (g Guard) covers(rule *routing.Rule) bool {
	switch {
	case rule.Closed != nil, IsChallenge(*rule):
		return false
	case g.TLSBackends:
		return slices.ContainsFunc(rule.Backends, func(b routing.Backend) bool { return b.TLS != nil })
	}
	return true
}

func (g Guard) warning(host string) Warning {
	shared := "also serves " + host
	if host == "" {
		shared = "also has rules without a host"
	}
	return Warning{ReasonClosed, fmt.Sprintf(
		"%s %s, and its annotation %s applies to all Ingresses of a host but cannot be enforced. Ignoring it could "+
			"expose this Ingress's backends, so requests for the hosts that they share get 503 until it is fixed",
		g.Ingress, shared, g.Annotation)}
}

// Closed returns a rule that matches the same requests, and serves none.
func Closed(rule routing.Rule, why *routing.Closed) routing.Rule {
	return routing.Rule{Name: rule.Name, Host: rule.Host, Default: rule.Default, Matches: rule.Matches, Closed: why}
}
