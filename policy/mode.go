package policy

import (
	"cmp"
	"fmt"
)

// Enforcement selects the pods that are isolated, as Cilium's enable-policy does.
type Enforcement string

const (
	EnforceDefault Enforcement = "default" // those that a policy isolates
	EnforceAlways  Enforcement = "always"  // all, in both directions
	EnforceNever   Enforcement = "never"   // none, and no rule applies
)

// Check rejects an unknown value. The empty one means that none is set.
func (e Enforcement) Check() error {
	switch e {
	case "", EnforceDefault, EnforceAlways, EnforceNever:
		return nil
	}
	return fmt.Errorf("%.40q is not default, always or never", string(e))
}

// Mode is how a cluster applies all of its policies. The zero value is the default.
type Mode struct {
	Enforcement Enforcement `json:"enforcement"`
	// Audit puts every policy in audit mode, and the isolation of EnforceAlways too.
	Audit bool `json:"audit,omitempty"`
	// Nodes extends EnforceAlways to nodes, as Cilium's host firewall does.
	Nodes bool `json:"nodes,omitempty"`
	// BetweenClusters means that all other traffic is left to the primary CNI plugin.
	BetweenClusters bool `json:"betweenClusters,omitempty"`
	// NoHostFirewall and NoClusterPolicies are set if that Cilium is known to ignore
	// node selectors and ClusterNetworkPolicies.
	NoHostFirewall    bool `json:"-"`
	NoClusterPolicies bool `json:"-"`
	// Source names the ConfigMap of the Cilium whose mode this is.
	Source string `json:"source,omitempty"`
	// Plugin describes another CNI plugin whose isolation of pods cannot be read. The mode
	// is then EnforceAlways, but only for the traffic that this plugin does not see.
	Plugin string `json:"plugin,omitempty"`
	// Problem is why Cilium's mode is unknown. The mode is then EnforceAlways.
	Problem string `json:"problem,omitempty"`
}

// KindMode is the kind of the built-in policy of [Mode.Isolation].
const KindMode = "PolicyMode"

// besidePlugin is that policy's name if [Mode.Plugin] is set.
const besidePlugin = "always-between-clusters"

// UIPolicy names the NetworkPolicy of the shared UI. It is part of the UI's access
// control, so it is enforced in every mode.
const UIPolicy = "causeway-ui"

// Enforces reports whether policies deny traffic.
func (m Mode) Enforces() bool { return m.Enforcement != EnforceNever && !m.Audit }

// Closed reports whether a pod without a policy is cut off.
func (m Mode) Closed() bool { return m.Enforcement == EnforceAlways && !m.Audit }

// IsDefault reports whether policies apply as written, and nothing else does.
func (m Mode) IsDefault() bool { return m.Enforces() && !m.Closed() }

// Suspends reports whether the mode keeps a policy from being enforced.
func (m Mode) Suspends(r Ref) bool {
	return !m.Enforces() && (r.Kind != KindNetworkPolicy || r.Name != UIPolicy)
}

// Isolation returns the unresolved policy that implements EnforceAlways, or nil.
func (m Mode) Isolation(cluster string) *Policy {
	if m.Enforcement != EnforceAlways {
		return nil
	}
	both := [2]bool{true, true}
	p := &Policy{
		Ref: Ref{Cluster: cluster, Kind: KindMode, Name: string(EnforceAlways)}, Tier: Baseline, Audit: m.Audit,
		Specs: []Spec{{Isolates: both}},
	}
	if m.Plugin != "" {
		p.Ref.Name = besidePlugin
	}
	if m.Nodes {
		p.Specs = append(p.Specs, Spec{Nodes: &Reference{Kind: KindNode}, Isolates: both})
	}
	return p
}

// Version returns a hash of the mode's name. It is 0 for the default.
func (m Mode) Version() ID {
	if m.IsDefault() {
		return 0
	}
	return hash([]byte(m.String()))
}

// String returns the mode's name.
func (m Mode) String() string {
	name := string(cmp.Or(m.Enforcement, EnforceDefault))
	if m.Audit && m.Enforcement != EnforceNever {
		name += " with audit"
	}
	return name
}

// Describe returns the mode's name, origin and effect, or "" for a default that
// does not come from Cilium.
func (m Mode) Describe() string {
	text := m.String()
	traffic := "traffic"
	switch {
	case m.Problem != "":
		text += ", because Cilium's is unknown"
	case m.Source != "":
		text += ", following Cilium (" + m.Source + ")"
	case m.Plugin != "":
		text += ", beside " + m.Plugin
	case m.IsDefault():
		return ""
	}
	if m.BetweenClusters {
		traffic += " between clusters"
	}
	switch {
	case m.Enforcement == EnforceNever:
		text += ": Causeway ignores network policies"
	case m.Audit:
		text += ": Causeway reports the " + traffic + " that it would deny, but allows it"
	case m.Closed():
		text += ": pod " + traffic + " is denied unless a policy allows it"
	}
	return text
}
