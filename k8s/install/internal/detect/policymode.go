package detect

import (
	"context"
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/cilium"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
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
	if o.Mode == options.ModeChained && beside == nil && o.Policy.Mode == "" {
		m = det.besideOtherPlugin(ctx, m)
	}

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
	if m.Closed() && m.Plugin == "" && (beside == nil || o.UI.Enabled || o.ClustersetDNS.Enabled) {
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
	return nil
}

// besideOtherPlugin returns the mode that agents will choose. They read the plugin's pods
// themselves, so an error only costs the message.
func (det Detector) besideOtherPlugin(ctx context.Context, m policy.Mode) policy.Mode {
	daemons, _ := kube.List[appsv1.DaemonSet](ctx, det.api, metav1.NamespaceAll, metav1.ListOptions{LabelSelector: watch.PluginPods})
	for _, d := range daemons {
		if plugin := watch.IsolatingPlugin(&d.Spec.Template.Spec); plugin != "" {
			return policy.Mode{Enforcement: policy.EnforceAlways, Audit: m.Audit, BetweenClusters: true, Plugin: plugin}
		}
	}
	return m
}
