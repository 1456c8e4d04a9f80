package install

import (
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/k8s/install/internal/kube"
	"causeway/policy/inspection"
)

// inspectionRoleName names the roles and bindings that TLS inspection adds.
const inspectionRoleName = "causeway-tls-inspection"

// TLSInspectionObjects returns the root CA's empty Secret and the controller's
// permissions for TLS inspection.
func TLSInspectionObjects(namespace string) []runtime.Object {
	return kube.WithKinds(scope{namespace}.tlsInspectionObjects())
}

// tlsInspectionObjects include the Secret, because RBAC cannot restrict a plain
// "create" to one name. The controller owns its data.
func (v scope) tlsInspectionObjects() []runtime.Object {
	policies := []string{"ciliumnetworkpolicies", "ciliumclusterwidenetworkpolicies"}
	return append([]runtime.Object{
		&corev1.Secret{ObjectMeta: v.meta(inspection.RootName, controllerComponent)},
		v.controllerClusterRole(inspectionRoleName, []rbacv1.PolicyRule{
			// To find the policies that select a pod on a node.
			rule("cilium.io", policies, "list", "watch"),
			named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "watch"),
				policies[0]+".cilium.io", policies[1]+".cilium.io"),
			rule("", []string{"namespaces"}, "list", "watch"),
			rule("", []string{"pods"}, "list"),
			// The objects that those policies refer to.
			rule("", []string{"secrets"}, "get"),
			rule(gatewayGroup, []string{"referencegrants"}, "list"),
			// The bundle, by server-side apply.
			named(rule("", []string{"configmaps"}, "create", "patch"), inspection.BundleName),
		}),
		v.controllerClusterRoleBinding(inspectionRoleName),
	}, v.grant(inspectionRoleName, ControllerName,
		named(rule("", []string{"secrets"}, "patch"), inspection.RootName))...)
}

// grantCRD is the one CRD of Gateway API that TLS inspection needs without the gateway.
const grantCRD = "referencegrants." + gatewayGroup

// grantDefinitionToApply is definitionsToApply for grantCRD.
func (m crdManager) grantDefinitionToApply(ctx context.Context, report func(Step)) ([]kube.Entry, error) {
	all, err := parseDefinitions(GatewayCRDs())
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(e kube.Entry) bool { return e.GetName() != grantCRD })
	return m.applicable(ctx, all, report, installedByUs)
}

func (o *Options) tlsInspectionArgs() []string {
	if !o.TLSInspection {
		return nil
	}
	return []string{"--tls-inspection"}
}

const (
	tlsInspectionEnabled = "(.Values.tlsInspection).enabled"
	// tlsInspectionTemplate is tlsInspectionArgs as a template.
	tlsInspectionTemplate = `{{ if ` + tlsInspectionEnabled + ` }} --tls-inspection{{ end }}`
)
