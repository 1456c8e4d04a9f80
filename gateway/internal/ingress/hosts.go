package ingress

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/internal/routing"
)

// This file holds what an Ingress means for the other Ingresses of its hosts.
// ingress-nginx merges them into one server block, where some settings apply to
// all paths.

// Guard is an access control that ingress-nginx applies to a whole host, and that
// Causeway cannot enforce.
type Guard struct {
	Ingress    routing.ID
	Annotation string
	// TLSBackends is set if it concerns only the rules with HTTPS or GRPCS backends.
	TLSBackends bool
}

// noteGuard records an unsupported access control if it applies to whole hosts.
func (t *translation) noteGuard(key string, s *settings) {
	g := Guard{Ingress: routing.ID{Kind: routing.KindIngress, Namespace: t.Namespace, Name: t.Name}, Annotation: key}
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

// describeHosts fills in what other Ingresses depend on. It follows the rules.
func (t *translation) describeHosts(s *settings) {
	hostless := t.hasHostlessRule()
	t.copied, t.Guards = map[string]bool{}, map[string]Guard{}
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
		if t.guard == nil || (site.host == "" || site.copied) && !hostless {
			continue
		}
		t.Guards[site.host] = *t.guard
		if site.host != "" && !t.guard.TLSBackends {
			// The host's other paths must not reach the rules of a wildcard, those
			// without a host, or a default backend.
			t.Rules = append(t.Rules, routing.Rule{Name: "host", Host: site.host, Closed: t.guard.closed()})
		}
	}
	t.RedirectUnmatched = len(t.TLSHosts) > 0 && (s.redirectTLS || s.redirectAll)
}

func (g Guard) closed() *routing.Closed {
	reason := fmt.Sprintf("annotation %s of %s cannot be enforced", g.Annotation, g.Ingress)
	return &routing.Closed{Status: http.StatusServiceUnavailable, Reason: reason}
}

// covers reports whether a rule would serve requests without the access control.
// Challenges stay open, so that the host's certificate is still renewed.
func (g Guard) covers(rule *routing.Rule) bool {
	switch {
	case rule.Closed != nil, len(rule.Matches) > 0 && challenge.MatchString(rule.Matches[0].Path):
		return false
	case g.TLSBackends:
		return slices.ContainsFunc(rule.Backends, func(b routing.Backend) bool { return b.TLS != nil })
	}
	return true
}

// Guarded returns a copy of r in which the rules that other Ingresses' guards
// cover are closed, and a warning for each guard that has closed any.
func (r Result) Guarded(guardsOf func(host string) []Guard) (Result, []Warning) {
	var warnings []Warning
	byHost, reported := map[string][]Guard{}, map[Guard]bool{}
	guards := func(host string) []Guard {
		all, known := byHost[host]
		if !known {
			if all = guardsOf(host); r.copied[host] {
				all = slices.Concat(all, guardsOf(""))
			}
			byHost[host] = all
		}
		return all
	}
	apply := func(rules []routing.Rule) (out []routing.Rule) {
		for _, rule := range rules {
			all := guards(rule.Host)
			i := slices.IndexFunc(all, func(g Guard) bool { return g.covers(&rule) })
			if i < 0 {
				out = append(out, rule)
				continue
			}
			g := all[i]
			if rule.Canary == nil {
				out = append(out, Closed(rule, g.closed()))
			}
			if !reported[g] {
				reported[g], warnings = true, append(warnings, g.warning(rule.Host))
			}
		}
		return out
	}
	r.Rules, r.Passthrough = apply(r.Rules), apply(r.Passthrough)
	return r, warnings
}

func (g Guard) warning(host string) Warning {
	shared := "also serves " + host
	if host == "" {
		shared = "also has rules without a host"
	}
	return Warning{ReasonClosed, fmt.Sprintf(
		"%s %s, and its annotation %s applies to all Ingresses of a host but is not supported. Ignoring it could "+
			"expose this Ingress's backends, so requests for the hosts that they share get 503 until it is removed",
		g.Ingress, shared, g.Annotation)}
}

// Closed returns a rule that matches the same requests, and serves none.
func Closed(rule routing.Rule, why *routing.Closed) routing.Rule {
	return routing.Rule{Name: rule.Name, Host: rule.Host, Default: rule.Default, Matches: rule.Matches, Closed: why}
}
