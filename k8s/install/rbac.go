package install

import (
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/kinds"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/internal/peerings"
	"causeway/k8s/relay"
	"causeway/lb/gateway/envoyconfig"
	policykinds "causeway/policy/manifest"
)

// AgentRules returns the agent's minimal cluster-wide RBAC rules.
// TestKubernetesInstall verifies that agents use every rule and are never
// denied.
func AgentRules() []rbacv1.PolicyRule {
	watched := kinds.For(kinds.Agent)
	relayed := kinds.For(kinds.Relay)
	// No Leases: the leader is elected in Causeway's own etcd, which works
	// without the API server. No Secrets, and no way to run a pod: either
	// would give an agent the CA key.
	return slices.Concat(watchRules(kinds.Agent, watched.In("", "discovery.k8s.io")), []rbacv1.PolicyRule{
		// nodeinfo.go reads the agent's address and pod CIDRs from its Node,
		// resolver.go reads etcd's addresses from its pods, and
		// Source.Multicluster reads a Service before writing it.
		{APIGroups: []string{""}, Resources: []string{"nodes", "pods", "services"}, Verbs: []string{"get"}},
		// Problems with a Service are reported as Events on it.
		{APIGroups: []string{""}, Resources: []string{"events"}, Verbs: []string{"create"}},
		// Source.Multicluster, on the leader agent. Its other writes need the ClusterRole causeway-agent-mirror.
		rule(v1beta1.GroupName, kinds.For(kinds.MCS).Resources(""), "list", "watch"),
		rule(v1beta1.GroupName, kinds.For(kinds.MCS).Resources("/status"), "patch"),
	}, watchRules(kinds.Agent, watched.NotIn("", "discovery.k8s.io")), []rbacv1.PolicyRule{
		// relay.Server: connections from users who may not exec.
		rule(relay.Group, relayed.Resources(""), "list", "watch", "delete"),
		rule(relay.Group, relayed.Resources("/status"), "update", "patch"),
	}, crdRules(kinds.For(kinds.Agent|kinds.MCS|kinds.Relay)), pluginPolicyRules())
}

// ControllerRules returns the controller's cluster-wide RBAC rules. Only the
// gateway's can list Secrets.
func ControllerRules(gateway bool) []rbacv1.PolicyRule {
	all := kinds.For(kinds.Controller)
	rules := slices.Concat(
		watchRules(kinds.Controller, all.In("")), []rbacv1.PolicyRule{rule("", []string{"events"}, "create")},
		holderRules(), watchRules(kinds.Controller, all.NotIn("")), crdRules(all))
	// Those that the access controls of Services name.
	rules = append(rules, rule("", []string{"secrets", "configmaps"}, "get"))
	// Those of introduced clusters.
	rules = append(rules, rule(peerings.Group, []string{peerings.Resource}, "create", "update"))
	// For causeway.io/external-host and causeway.io/export-services.
	rules = append(rules,
		rule(discoveryv1.GroupName, []string{"endpointslices"}, "create", "patch", "delete"),
		rule(v1beta1.GroupName, []string{v1beta1.ServiceExportPluralName}, "create", "delete"))

	if gateway {
		rules = append(rules, gatewayRules()...)
	}
	return rules
}

func gatewayCRDNames() []string { return kinds.All.In(naming.GatewayGroup).CRDNames() }

func gatewayRules() []rbacv1.PolicyRule {
	all := kinds.For(kinds.Gateway)
	// Each Gateway has a generated Service.
	rules := append(watchRules(kinds.Gateway, all.In("")), rule("", []string{"services"}, "create", "patch", "delete"))
	rules = slices.Concat(rules, watchRules(kinds.Gateway, all.NotIn("")), crdRules(all))

	// The schemas tell an unknown field's default from a value that somebody has set.
	definitions := rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "get")
	return append(rules, named(definitions, gatewayCRDNames()...))
}

func rule(group string, resources []string, verbs ...string) rbacv1.PolicyRule {
	return rbacv1.PolicyRule{APIGroups: []string{group}, Resources: resources, Verbs: verbs}
}

// named restricts a rule to the objects with these names.
func named(r rbacv1.PolicyRule, names ...string) rbacv1.PolicyRule {
	r.ResourceNames = names
	return r
}

// holderRules lets the controller answer operators who may not exec.
func holderRules() []rbacv1.PolicyRule {
	kind := string(relay.ControllerCommands)
	return []rbacv1.PolicyRule{
		rule(relay.Group, []string{kind}, "list", "watch", "delete"),
		rule(relay.Group, []string{kind + "/status"}, "update", "patch"),
		named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "watch"), kind+"."+relay.Group),
	}
}

// watchRules let a user watch kinds, and patch the statuses that it writes.
func watchRules(user kinds.Users, all kinds.List) (rules []rbacv1.PolicyRule) {
	for ; len(all) > 0; all = all.NotIn(all[0].Group) {
		group := all[0].Group
		rules = append(rules, rule(group, all.In(group).Resources(""), "list", "watch"))
		if written := all.In(group).Where(func(k kinds.Kind) bool { return k.Status&user != 0 }); len(written) > 0 {
			rules = append(rules, rule(group, written.Resources("/status"), "patch"))
		}
	}
	return rules
}

// crdRules let a watcher wait for CRDs that are not installed. It reads an owned one
// to tell whether an object was deleted by itself, or with its CRD.
func crdRules(all kinds.List) []rbacv1.PolicyRule {
	allow := func(owned bool, verbs ...string) rbacv1.PolicyRule {
		names := all.Where(func(k kinds.Kind) bool { return k.Owned() == owned }).CRDNames()
		return named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, verbs...), names...)
	}
	// A rule without names would cover all CRDs.
	return slices.DeleteFunc([]rbacv1.PolicyRule{allow(true, "get", "watch"), allow(false, "watch")},
		func(r rbacv1.PolicyRule) bool { return len(r.ResourceNames) == 0 })
}

// pluginPolicyRules lets agents watch the primary CNI plugin's own policies, and wait for their CRDs.
func pluginPolicyRules() (rules []rbacv1.PolicyRule) {
	var crds []string
	for _, t := range policykinds.PluginTypes {
		rules = append(rules, rule(t.Group, []string{t.Resource}, "list", "watch"))
		crds = append(crds, t.CRDName())
	}
	return append(rules, named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "get", "watch"), crds...))
}

// envoyRules let agents watch Cilium's Envoy configurations.
func envoyRules() []rbacv1.PolicyRule {
	envoy := kinds.All.Where(func(k kinds.Kind) bool {
		return k.Resource == envoyconfig.Resource || k.Resource == envoyconfig.ClusterwideResource
	})
	return slices.Concat(watchRules(kinds.Agent, envoy), crdRules(envoy))
}
