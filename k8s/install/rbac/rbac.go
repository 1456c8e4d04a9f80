// Package rbac derives the cluster-wide permissions of the agents and the controller from the
// table of resource kinds.
package rbac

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

// Agent returns the agent's minimal cluster-wide RBAC rules.
// TestKubernetesInstall verifies that agents use every rule and are never
// denied.
func Agent() []rbacv1.PolicyRule {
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
		Rule(v1beta1.GroupName, kinds.For(kinds.MCS).Resources(""), "list", "watch"),
		Rule(v1beta1.GroupName, kinds.For(kinds.MCS).Resources("/status"), "patch"),
	}, watchRules(kinds.Agent, watched.NotIn("", "discovery.k8s.io")), []rbacv1.PolicyRule{
		// relay.Server: connections from users who may not exec.
		Rule(relay.Group, relayed.Resources(""), "list", "watch", "delete"),
		Rule(relay.Group, relayed.Resources("/status"), "update", "patch"),
	}, crdRules(kinds.For(kinds.Agent|kinds.MCS|kinds.Relay)), pluginPolicyRules())
}

// Controller returns the controller's cluster-wide RBAC rules. Only the
// gateway's can list Secrets.
func Controller(gateway bool) []rbacv1.PolicyRule {
	all := kinds.For(kinds.Controller)
	rules := slices.Concat(
		watchRules(kinds.Controller, all.In("")), []rbacv1.PolicyRule{Rule("", []string{"events"}, "create")},
		holderRules(), watchRules(kinds.Controller, all.NotIn("")), crdRules(all))
	// Those that the access controls of Services name.
	rules = append(rules, Rule("", []string{"secrets", "configmaps"}, "get"))
	// Those of introduced clusters.
	rules = append(rules, Rule(peerings.Group, []string{peerings.Resource}, "create", "update"))
	// For causeway.io/external-host and causeway.io/export-services.
	rules = append(rules,
		Rule(discoveryv1.GroupName, []string{"endpointslices"}, "create", "patch", "delete"),
		Rule(v1beta1.GroupName, []string{v1beta1.ServiceExportPluralName}, "create", "delete"))

	if gateway {
		rules = append(rules, Gateway()...)
	}
	return rules
}

// GatewayCRDNames lists the CRDs of Gateway API that the controller uses.
func GatewayCRDNames() []string { return kinds.All.In(naming.GatewayGroup).CRDNames() }

// Gateway returns the rules that a controller needs to serve the gateway.
func Gateway() []rbacv1.PolicyRule {
	all := kinds.For(kinds.Gateway)
	// Each Gateway has a generated Service.
	rules := append(watchRules(kinds.Gateway, all.In("")), Rule("", []string{"services"}, "create", "patch", "delete"))
	rules = slices.Concat(rules, watchRules(kinds.Gateway, all.NotIn("")), crdRules(all))

	// The schemas tell an unknown field's default from a value that somebody has set.
	definitions := Rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "get")
	return append(rules, Named(definitions, GatewayCRDNames()...))
}

// Rule allows verbs on resources of one API group.
func Rule(group string, resources []string, verbs ...string) rbacv1.PolicyRule {
	return rbacv1.PolicyRule{APIGroups: []string{group}, Resources: resources, Verbs: verbs}
}

// Named restricts a rule to the objects with these names.
func Named(r rbacv1.PolicyRule, names ...string) rbacv1.PolicyRule {
	r.ResourceNames = names
	return r
}

// holderRules lets the controller answer operators who may not exec.
func holderRules() []rbacv1.PolicyRule {
	kind := string(relay.ControllerCommands)
	return []rbacv1.PolicyRule{
		Rule(relay.Group, []string{kind}, "list", "watch", "delete"),
		Rule(relay.Group, []string{kind + "/status"}, "update", "patch"),
		Named(Rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "watch"), kind+"."+relay.Group),
	}
}

// watchRules let a user watch kinds, and patch the statuses that it writes.
func watchRules(user kinds.Users, all kinds.List) (rules []rbacv1.PolicyRule) {
	for ; len(all) > 0; all = all.NotIn(all[0].Group) {
		group := all[0].Group
		rules = append(rules, Rule(group, all.In(group).Resources(""), "list", "watch"))
		if written := all.In(group).Where(func(k kinds.Kind) bool { return k.Status&user != 0 }); len(written) > 0 {
			rules = append(rules, Rule(group, written.Resources("/status"), "patch"))
		}
	}
	return rules
}

// crdRules let a watcher wait for CRDs that are not installed. It reads an owned one
// to tell whether an object was deleted by itself, or with its CRD.
func crdRules(all kinds.List) []rbacv1.PolicyRule {
	allow := func(owned bool, verbs ...string) rbacv1.PolicyRule {
		names := all.Where(func(k kinds.Kind) bool { return k.Owned() == owned }).CRDNames()
		return Named(Rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, verbs...), names...)
	}
	// A rule without names would cover all CRDs.
	return slices.DeleteFunc([]rbacv1.PolicyRule{allow(true, "get", "watch"), allow(false, "watch")},
		func(r rbacv1.PolicyRule) bool { return len(r.ResourceNames) == 0 })
}

// pluginPolicyRules lets agents watch the primary CNI plugin's own policies, and wait for their CRDs.
func pluginPolicyRules() (rules []rbacv1.PolicyRule) {
	var crds []string
	for _, t := range policykinds.PluginTypes {
		rules = append(rules, Rule(t.Group, []string{t.Resource}, "list", "watch"))
		crds = append(crds, t.CRDName())
	}
	return append(rules, Named(Rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "get", "watch"), crds...))
}

// Envoy returns the rules that let agents watch Cilium's Envoy configurations.
func Envoy() []rbacv1.PolicyRule {
	envoy := kinds.All.Where(func(k kinds.Kind) bool {
		return k.Resource == envoyconfig.Resource || k.Resource == envoyconfig.ClusterwideResource
	})
	return slices.Concat(watchRules(kinds.Agent, envoy), crdRules(envoy))
}
