package install

import (
	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"
)

// ControllerName names the controller's ServiceAccount, roles and Deployment.
const ControllerName = "causeway-controller"

const controllerComponent = "controller"

// ControllerRules returns the controller's cluster-wide RBAC rules. Without the
// gateway it only runs the address pool, and reads no Secret.
func ControllerRules(gateway bool) []rbacv1.PolicyRule {
	rules := []rbacv1.PolicyRule{
		rule("", []string{"services", "nodes"}, "list", "watch"),
		rule("", []string{"services/status"}, "patch"),
		rule("", []string{"events"}, "create"),
	}
	if gateway {
		rules = append(rules, gatewayRules()...)
	}
	return rules
}

func gatewayRules() []rbacv1.PolicyRule {
	kinds := []string{
		"gatewayclasses", "gateways", "listenersets", "httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes",
		"backendtlspolicies", "referencegrants",
	}
	// The controller waits for these CRDs while they are not installed.
	crds := rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "watch")
	var statuses []string
	for _, kind := range kinds {
		crds.ResourceNames = append(crds.ResourceNames, kind+"."+gatewayGroup)
		if kind != "referencegrants" {
			statuses = append(statuses, kind+"/status")
		}
	}
	crds.ResourceNames = append(crds.ResourceNames, v1beta1.ServiceImportPluralName+"."+v1beta1.GroupName)
	return []rbacv1.PolicyRule{
		// Certificates, CA bundles, and the labels that allowedRoutes selects.
		rule("", []string{"secrets", "configmaps", "namespaces"}, "list", "watch"),
		// Each Gateway has a generated Service.
		rule("", []string{"services"}, "create", "patch", "delete"),
		rule("networking.k8s.io", []string{"ingresses", "ingressclasses"}, "list", "watch"),
		rule("networking.k8s.io", []string{"ingresses/status"}, "update"),
		rule(gatewayGroup, kinds, "list", "watch"),
		rule(gatewayGroup, statuses, "update"),
		rule(v1beta1.GroupName, []string{v1beta1.ServiceImportPluralName}, "list", "watch"),
		crds,
	}
}

func rule(group string, resources []string, verbs ...string) rbacv1.PolicyRule {
	return rbacv1.PolicyRule{APIGroups: []string{group}, Resources: resources, Verbs: verbs}
}
