package detect

import (
	"context"
	"fmt"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/internal/cilium"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/options"
	"causeway/k8s/watch"
	"causeway/policy"
)

func (a *CiliumAgents) policyMode() policy.Mode {
	return watch.CiliumPolicyMode(a.Namespace, a.Config, a.Spec.Template.Spec)
}

// PolicyModeOf returns the mode that agents use alongside a Cilium, which may be nil.
func PolicyModeOf(o *options.Options, beside *CiliumAgents) policy.Mode {
	m := policy.Mode{Enforcement: o.Policy.Mode}
	if beside != nil && o.Policy.Mode == "" {
		m = beside.policyMode()
	}
	m.Audit = m.Audit || o.Policy.Audit
	m.BetweenClusters = beside != nil
	return m
}

// DescribePolicyMode reports the mode, as a warning unless it is the default.
func (det Detector) DescribePolicyMode(ctx context.Context, o options.Options, f *Findings) (err error) {
	var beside *CiliumAgents
	if o.Mode == options.ModeChained {
		if beside, err = det.FindCilium(ctx); err != nil {
			return err
		}
	}
	warn := func(format string, args ...any) { f.Warnings = append(f.Warnings, fmt.Sprintf(format, args...)) }
	m := PolicyModeOf(&o, beside)
	switch {
	case beside != nil && beside.Config == nil && o.Policy.Mode == "":
		warn("the ConfigMap %s/%s is missing or unreadable. If agents cannot read it either, "+
			"they deny the traffic between clusters that no policy allows: set %s to Cilium's mode",
			beside.Namespace, cilium.ConfigName, helmvalues.Name("policy-mode"))
	case m.Problem != "":
		warn("policy mode %s (%s)", m.Describe(), m.Problem)
	case !m.IsDefault():
		warn("policy mode %s", m.Describe())
	case beside != nil && o.Policy.Mode == "":
		f.Note("policy mode %s", m.Describe())
	}
	if m.Closed() && (beside == nil || o.UI.Enabled || o.ClustersetDNS.Enabled) {
		warn("cluster DNS, and Causeway's UI and clusterset.local server, need policies too: " +
			"see docs/use/default-deny.md#policy-modes")
	}
	if beside == nil || beside.Config == nil {
		return nil
	}
	if theirs := beside.policyMode(); theirs.Problem == "" && theirs.String() != m.String() {
		warn("the policy mode is %s between clusters, but Cilium's is %s: to follow Cilium, unset %s and %s",
			m, theirs, helmvalues.Name("policy-mode"), helmvalues.Setting("policy-audit", true))
	}
	overrides, err := det.api.ListOptional(ctx, "cilium.io/v2", "CiliumNodeConfig", 0)
	for _, c := range overrides {
		set, _, _ := unstructured.NestedStringMap(c.Object, "spec", "defaults")
		if o.Policy.Mode == "" && set[cilium.PolicyKey]+set[cilium.AuditKey] != "" {
			warn("CiliumNodeConfig %s/%s sets the policy mode of some nodes, which Causeway does not follow: "+
				"set %s to the strictest one", c.GetNamespace(), c.GetName(), helmvalues.Name("policy-mode"))
		}
	}
	return err
}
