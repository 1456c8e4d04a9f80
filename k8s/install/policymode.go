package install

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/cilium"
	"causeway/internal/kinds"
	"causeway/k8s/watch"
	"causeway/policy"
)

// ciliumAccess lets agents watch Cilium's ConfigMap and Envoy configurations. Every chained cluster
// has it, because Cilium may arrive later, and in any namespace. The handover's ConfigMap has no
// data, so that upgrades keep what "migrate mesh" has written.
func (v scope) ciliumAccess() []runtime.Object {
	const name, component = AgentName + "-cilium", "cilium"
	binding := v.controllerClusterRoleBinding(name)
	binding.Labels = labels(component)
	binding.Subjects[0].Name = AgentName
	envoy := kinds.All.Where(func(k kinds.Kind) bool { return slices.Contains(envoyResources, k.Resource) })
	return []runtime.Object{&rbacv1.ClusterRole{
		ObjectMeta: v.clusterMeta(name, component),
		Rules: slices.Concat([]rbacv1.PolicyRule{
			named(rule("", []string{"configmaps"}, "list", "watch"), cilium.ConfigName, cilium.HandoverName),
		}, watchRules(kinds.Agent, envoy), crdRules(envoy)),
	}, binding, &corev1.ConfigMap{ObjectMeta: v.meta(cilium.HandoverName, component)}}
}

func (o *Options) ciliumObjects() []runtime.Object {
	if o.Mode != ModeChained {
		return nil
	}
	return scope{o.Namespace}.ciliumAccess()
}

func (a *ciliumAgents) policyMode() policy.Mode {
	return watch.CiliumPolicyMode(a.Namespace, a.config, a.Spec.Template.Spec)
}

// policyMode returns the mode that agents use alongside a Cilium, which may be nil.
func (o *Options) policyMode(beside *ciliumAgents) policy.Mode {
	m := policy.Mode{Enforcement: policy.Enforcement(o.PolicyMode)}
	if beside != nil && o.PolicyMode == "" {
		m = beside.policyMode()
	}
	m.Audit = m.Audit || o.PolicyAudit
	m.BetweenClusters = beside != nil
	return m
}

// describePolicyMode reports the mode, as a warning unless it is the default.
func (det detector) describePolicyMode(ctx context.Context, o Options, f *Findings) (err error) {
	var beside *ciliumAgents
	if o.Mode == ModeChained {
		if beside, err = det.findCilium(ctx); err != nil {
			return err
		}
	}
	warn := func(format string, args ...any) { f.Warnings = append(f.Warnings, fmt.Sprintf(format, args...)) }
	m := o.policyMode(beside)
	switch {
	case beside != nil && beside.config == nil && o.PolicyMode == "":
		warn("the ConfigMap %s/%s is missing or unreadable. If agents cannot read it either, they deny the traffic "+
			"between clusters that no policy allows: set --policy-mode to Cilium's mode", beside.Namespace, cilium.ConfigName)
	case m.Problem != "":
		warn("policy mode %s (%s)", m.Describe(), m.Problem)
	case !m.IsDefault():
		warn("policy mode %s", m.Describe())
	case beside != nil && o.PolicyMode == "":
		f.detect("policy mode %s", m.Describe())
	}
	if m.Closed() && (beside == nil || o.UI.Enabled || o.ClustersetDNS.Enabled) {
		warn("cluster DNS, and Causeway's UI and clusterset.local server, need policies too: " +
			"see docs/use/policy-modes.md")
	}
	if beside == nil || beside.config == nil {
		return nil
	}
	if theirs := beside.policyMode(); theirs.Problem == "" && theirs.String() != m.String() {
		warn("the policy mode is %s between clusters, but Cilium's is %s: "+
			"to follow Cilium, unset --policy-mode and --policy-audit", m, theirs)
	}
	overrides, err := det.api.ListOptional(ctx, "cilium.io/v2", "CiliumNodeConfig", 0)
	for _, c := range overrides {
		set, _, _ := unstructured.NestedStringMap(c.Object, "spec", "defaults")
		if o.PolicyMode == "" && set[cilium.PolicyKey]+set[cilium.AuditKey] != "" {
			warn("CiliumNodeConfig %s/%s sets the policy mode of some nodes, which Causeway does not follow: "+
				"set --policy-mode to the strictest one", c.GetNamespace(), c.GetName())
		}
	}
	return err
}
