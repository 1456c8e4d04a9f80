package policy

import (
	"slices"
	"strings"
)

// A policy of the primary CNI plugin's own kinds cannot judge the traffic that Causeway
// carries past that plugin. So it becomes a Baseline policy without rules, which isolates
// its subjects from that traffic until another policy admits it.

// OfPlugin reports whether r names a policy of another CNI plugin. Its kind has the form
// KIND.GROUP, because those plugins reuse the names of Kubernetes' kinds.
func (r Ref) OfPlugin() bool { return strings.Contains(r.Kind, ".") }

// standsForPlugin reports whether r is such a policy, or the mode that replaces unreadable ones.
func (r Ref) standsForPlugin() bool {
	return r.OfPlugin() || (r.Kind == KindMode && r.Name == besidePlugin)
}

// The predecessors of ClusterNetworkPolicy. They count as a plugin's kinds, but have their rules.
const (
	KindAdmin         = "AdminNetworkPolicy.policy.networking.k8s.io"
	KindBaselineAdmin = "BaselineAdminNetworkPolicy.policy.networking.k8s.io"
)

// IsAdminPolicy reports whether r has one of those kinds.
func (r Ref) IsAdminPolicy() bool { return r.Kind == KindAdmin || r.Kind == KindBaselineAdmin }

// ReadByPlugins reports whether the policy is left to a primary CNI plugin other than Cilium.
// Most ignore ClusterNetworkPolicies, so one that denies anything is not.
func (p *Policy) ReadByPlugins() bool {
	denies := func(s Spec) bool {
		return slices.ContainsFunc(s.Rules, func(r Rule) bool { return r.Action == Deny })
	}
	onlyAllows := p.Ref.Kind == KindClusterNetworkPolicy && !slices.ContainsFunc(p.Specs, denies)
	return !p.Guest && (p.Ref.Kind == KindNetworkPolicy || onlyAllows || p.Ref.standsForPlugin())
}

// Governs reports whether the policy isolates a subject, or has a rule for it, in a direction.
func (p *Policy) Governs(subject *End, d Direction) bool {
	inDirection := func(r Rule) bool { return r.Direction == d }
	return slices.ContainsFunc(p.Specs, func(s Spec) bool {
		return s.About(subject) && (s.Isolates[d] || slices.ContainsFunc(s.Rules, inDirection))
	})
}

// narrowPluginIsolation adjusts a subject's rules and isolation. A policy that no plugin
// reads makes Causeway judge all traffic of its direction, including what the plugin sees
// and allows. The plugin's policies then deny only the traffic that Causeway carries.
func narrowPluginIsolation(
	about []*Policy, subject *End, d Direction, rules []Cited, isolating []*Policy,
) ([]Cited, []*Policy) {
	ofPlugin := func(p *Policy) bool { return p.Ref.standsForPlugin() }
	onlyCauseway := func(p *Policy) bool { return !p.ReadByPlugins() && p.Governs(subject, d) }
	first := slices.IndexFunc(isolating, ofPlugin)
	if first < 0 || !slices.ContainsFunc(about, onlyCauseway) {
		return rules, isolating
	}

	last := Cited{isolating[first], &Rule{Name: "the isolation toward peers", Direction: d, Action: Deny, AnyCarried: true}}
	return append(rules, last), slices.DeleteFunc(isolating, ofPlugin)
}
