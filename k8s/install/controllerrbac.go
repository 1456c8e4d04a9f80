package install

import (
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/kinds"
	"causeway/k8s/internal/peerings"
)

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

func gatewayCRDNames() []string { return kinds.All.In(gatewayGroup).CRDNames() }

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

func (v scope) controllerClusterRole(name string, rules []rbacv1.PolicyRule) *rbacv1.ClusterRole {
	return &rbacv1.ClusterRole{ObjectMeta: v.clusterMeta(name, controllerComponent), Rules: rules}
}

func (v scope) controllerClusterRoleBinding(name string) *rbacv1.ClusterRoleBinding {
	return &rbacv1.ClusterRoleBinding{
		ObjectMeta: v.clusterMeta(name, controllerComponent),
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: name},
		Subjects:   []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: ControllerName, Namespace: v.namespace}},
	}
}

// controllerRoleBinding lets the controller resolve etcd's members.
func (v scope) controllerRoleBinding() *rbacv1.RoleBinding {
	return &rbacv1.RoleBinding{
		ObjectMeta: v.meta(ControllerName, controllerComponent),
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: ControllerName},
		Subjects:   []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: ControllerName, Namespace: v.namespace}},
	}
}
