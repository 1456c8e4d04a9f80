package install

import (
	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/routepolicy"
)

// ControllerRules returns the controller's cluster-wide RBAC rules. Only the
// gateway's include Secrets.
func ControllerRules(gateway bool) []rbacv1.PolicyRule {
	rules := []rbacv1.PolicyRule{
		rule("", []string{"services", "nodes"}, "list", "watch"),
		rule("", []string{"services/status"}, "patch"),
		rule("", []string{"events"}, "create"),
	}
	rules = append(rules, holderRules()...)
	rules = append(rules, peeringRules()...)
	if gateway {
		rules = append(rules, gatewayRules()...)
	}
	return rules
}

var gatewayResources = []string{
	"gatewayclasses", "gateways", "listenersets", "httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes",
	"backendtlspolicies", "referencegrants",
}

func gatewayCRDNames() (names []string) {
	for _, resource := range gatewayResources {
		names = append(names, resource+"."+gatewayGroup)
	}
	return names
}

func gatewayRules() []rbacv1.PolicyRule {
	var statuses []string
	for _, resource := range gatewayResources {
		if resource != "referencegrants" {
			statuses = append(statuses, resource+"/status")
		}
	}
	return append([]rbacv1.PolicyRule{
		// Certificates, CA bundles, and the labels that allowedRoutes selects.
		rule("", []string{"secrets", "configmaps", "namespaces"}, "list", "watch"),
		// Each Gateway has a generated Service.
		rule("", []string{"services"}, "create", "patch", "delete"),
		// Its EndpointSlices, which are deleted with it.
		rule("discovery.k8s.io", []string{"endpointslices"}, "create", "patch"),
		rule("networking.k8s.io", []string{"ingresses", "ingressclasses"}, "list", "watch"),
		rule("networking.k8s.io", []string{"ingresses/status"}, "patch"),
		rule(gatewayGroup, gatewayResources, "list", "watch"),
		rule(gatewayGroup, statuses, "patch"),
		rule(v1beta1.GroupName, []string{v1beta1.ServiceImportPluralName}, "list", "watch"),
		rule(routepolicy.Group, []string{routepolicy.Resource}, "list", "watch"),
		rule(routepolicy.Group, []string{routepolicy.Resource + "/status"}, "patch"),
		// Whether a policy was deleted by itself, or with its CRD.
		named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "get", "watch"), routepolicy.CRDName),
		// The controller waits for these CRDs while they are not installed.
		named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "watch"),
			append(gatewayCRDNames(), v1beta1.ServiceImportPluralName+"."+v1beta1.GroupName)...),
	}, envoyRules()...)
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
