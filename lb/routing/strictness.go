package routing

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"causeway/identity/pki"
	"causeway/lb"
)

// This file describes how strict a row's access controls are, for peers to compare
// with theirs. It leaves out whatever may hold a secret: passwords, the values of
// headers, and a URL's credentials and query. Even a digest would let a peer guess them.

// controlSettings returns the settings of the row's access controls.
func (r *Route) controlSettings() (all []lb.ControlSetting) {
	all = r.settingsOf(r.Filters)
	ofRules := make([][]lb.ControlSetting, len(r.Rules))
	for i := range r.Rules {
		ofRules[i] = r.settingsOfRule(&r.Rules[i])
	}

	for i := range r.Rules {
		for _, setting := range ofRules[i] {
			// A more specific rule without the control takes requests away from it.
			var exceptions []string
			for j := range r.Rules {
				if !hasSetting(ofRules[j], setting) && mayOverride(r.Rules[j].Matches, r.Rules[i].Matches) {
					exceptions = append(exceptions, requestsOf(r.Rules[j].Matches))
				}
			}

			setting.Requests += requestsOf(r.Rules[i].Matches)
			if exceptions != nil {
				setting.Requests = digest(setting.Requests + " except " + strings.Join(digests(exceptions...), ""))
			}
			all = append(all, setting)
		}
	}
	return all
}

func (r *Route) settingsOf(filters []Filter) (all []lb.ControlSetting) {
	for i := range filters {
		if ways := filters[i].bounds(); ways != nil {
			all = append(all, lb.ControlSetting{Kind: r.controlPrefix() + filters[i].control(), AnyOf: ways})
		}
	}
	return all
}

// settingsOfRule marks the Requests of a control that only some of a rule's backends have.
func (r *Route) settingsOfRule(rule *Rule) []lb.ControlSetting {
	all := r.settingsOf(rule.Filters)
	for _, backend := range rule.Backends {
		for _, setting := range r.settingsOf(backend.Filters) {
			lacks := func(other Backend) bool {
				return !hasSetting(r.settingsOf(other.Filters), setting)
			}
			if slices.ContainsFunc(rule.Backends, lacks) {
				setting.Requests = "some of "
			}
			all = append(all, setting)
		}
	}
	return all
}

func hasSetting(all []lb.ControlSetting, setting lb.ControlSetting) bool {
	return slices.ContainsFunc(all, func(other lb.ControlSetting) bool {
		return reflect.DeepEqual(other, setting)
	})
}

// mayOverride reports whether one rule's paths may lie within another's.
func mayOverride(inner, outer []Match) bool {
	isLiteral := func(m Match) bool {
		return m.PathType == Exact || m.PathType == Prefix || m.PathType == StringPrefix
	}
	for _, in := range inner {
		for _, out := range outer {
			if !isLiteral(in) || !isLiteral(out) || strings.HasPrefix(in.Path, out.Path) {
				return true
			}
		}
	}
	return len(outer) == 0
}

// requestsOf returns [lb.ControlSetting.Requests] for a rule.
func requestsOf(matches []Match) string {
	var all []string
	for _, m := range matches {
		if m.Path == "/" && (m.PathType == Prefix || m.PathType == StringPrefix) {
			m.Path = ""
			m.PathType = ""
		}
		if m.Path == "" && m.GRPC == nil && m.Method == "" && len(m.Headers)+len(m.Query) == 0 {
			return ""
		}

		m.Headers, m.Query = withoutValues(m.Headers), withoutValues(m.Query)
		text, _ := json.Marshal(m) // Its types cannot fail.
		all = append(all, string(text))
	}

	if len(all) == 0 {
		return ""
	}
	return digest(strings.Join(digests(all...), ""))
}

func withoutValues(fields []FieldMatch) []FieldMatch {
	fields = slices.Clone(fields)
	for i := range fields {
		fields[i].Value = ""
	}
	return fields
}

// bounds returns the ways to pass the filter, or nil if it has no settings to compare.
func (f *Filter) bounds() []lb.ControlBounds {
	switch {
	case f.Sources != nil:
		return f.Sources.bounds()
	case f.RateLimit != nil:
		return f.RateLimit.bounds()
	case f.ConnectionLimit != nil:
		return f.ConnectionLimit.bounds()
	case f.ClientCertificate != nil:
		return f.ClientCertificate.bounds()
	case f.BasicAuth != nil:
		return withExceptions(false, f.BasicAuth.PassPreflights, passesBy("password"))
	case f.JWT != nil:
		return f.JWT.bounds()
	case f.Auth != nil:
		return []lb.ControlBounds{passesBy(digest(serverOf(f.Auth.URL, f.Auth.TLS)))}
	case f.ExternalAuth != nil:
		server := f.ExternalAuth.Backend.ServicePort.String() + f.ExternalAuth.PathPrefix
		return []lb.ControlBounds{passesBy(digest(server))}
	}
	return nil
}

func (s *Sources) bounds() []lb.ControlBounds {
	b := lb.ControlBounds{Deny: s.Deny}
	if len(s.Allow) > 0 {
		b.CIDRs = map[string][]netip.Prefix{lb.AllowedClients: s.Allow}
	}
	return []lb.ControlBounds{b}
}

func (l *RateLimit) bounds() []lb.ControlBounds {
	// One counter for all clients is stricter than any division of them.
	countedBy := []string{}
	if !l.Shared {
		countedBy = digests("header " + l.Header)
	}

	perSecond := float64(l.Requests) * float64(time.Second) / float64(max(l.Per, 1))
	return []lb.ControlBounds{{
		Max:    map[string]float64{"rate": perSecond, "burst": float64(l.Burst)},
		Values: map[string][]string{"countedBy": countedBy},
		CIDRs:  map[string][]netip.Prefix{"exempt": l.Exempt},
	}}
}

func (l *ConnectionLimit) bounds() []lb.ControlBounds {
	b := lb.ControlBounds{
		Max: map[string]float64{}, CIDRs: map[string][]netip.Prefix{"exempt": l.Exempt},
	}
	if l.Connections > 0 {
		b.Max["connections"] = float64(l.Connections)
	}
	if l.Requests > 0 {
		b.Max["requests"] = float64(l.Requests)
	}
	return []lb.ControlBounds{b}
}

func (c *ClientCertificate) bounds() []lb.ControlBounds {
	if c.AnyIssuer {
		return []lb.ControlBounds{{}}
	}

	var cas []string
	for block := range pki.Blocks([]byte(c.CAs)) {
		cas = append(cas, string(block.Bytes))
	}

	b := passesBy(digests(cas...)...)
	if c.Subject != "" {
		b.Values["subject"] = digests(c.Subject)
	}
	if len(c.SANs) > 0 {
		b.Values["names"] = digests(c.SANs...)
	}
	if c.Depth != nil {
		b.Max = map[string]float64{"depth": float64(*c.Depth)}
	}
	return withExceptions(c.Optional, false, b)
}

func (j *JWT) bounds() []lb.ControlBounds {
	var ways []lb.ControlBounds
	for _, p := range j.Providers {
		b := passesBy(digests(p.keySources()...)...)
		if p.Issuer != "" {
			b.Values["issuer"] = digests(p.Issuer)
		}
		if len(p.Audiences) > 0 {
			b.Values["audiences"] = digests(p.Audiences...)
		}
		for claim, values := range p.Require {
			b.Values["claim "+claim] = digests(values...)
		}
		ways = append(ways, b)
	}
	return withExceptions(j.Optional, j.PassPreflights, ways...)
}

// keySources returns the provider's public keys, or else the server that has them.
func (p *JWTProvider) keySources() (all []string) {
	if p.Keys == "" {
		return []string{serverOf(p.URL, p.TLS)}
	}

	var set struct{ Keys []map[string]any }
	if json.Unmarshal([]byte(p.Keys), &set) != nil {
		return []string{p.Keys}
	}

	for _, key := range set.Keys {
		all = append(all, fmt.Sprint(key["kty"], key["crv"], key["n"], key["e"], key["x"], key["y"]))
	}
	return all
}

// passesBy returns a way to pass with a credential from any of the sources.
func passesBy(sources ...string) lb.ControlBounds {
	return lb.ControlBounds{Values: map[string][]string{"by": sources}}
}

// withExceptions adds the ways to pass without a credential.
func withExceptions(optional, preflights bool, ways ...lb.ControlBounds) []lb.ControlBounds {
	if optional {
		ways = append(ways, passesBy("anonymous"))
	}
	if optional || preflights {
		ways = append(ways, passesBy("preflight"))
	}
	return ways
}

// serverOf returns a URL without credentials and query. It may have [Variables], so
// it need not parse.
func serverOf(url string, tls *BackendTLS) string {
	url, _, _ = strings.Cut(url, "?")
	scheme, rest, _ := strings.Cut(url, "://")
	authority, path, _ := strings.Cut(rest, "/")
	host := authority[strings.LastIndex(authority, "@")+1:]

	if tls != nil && tls.Unverified {
		scheme += " unverified"
	}
	return scheme + "://" + host + "/" + path
}

// digest keeps the published settings short.
func digest(value string) string {
	sum := sha256.Sum256([]byte(value))
	return fmt.Sprintf("%x", sum[:12])
}

// digests returns the sorted digests of values.
func digests(values ...string) (all []string) {
	for _, value := range values {
		all = append(all, digest(value))
	}
	slices.Sort(all)
	return slices.Compact(all)
}
