package install

import (
	"context"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/watch"
)

// mirrorRoleName names the ClusterRole of agents that do not write through the
// controller, because the installation has no node API.
const mirrorRoleName = "causeway-agent-mirror"

// mirrorRules are for mirrored EndpointSlices, derived Services and ServiceImports.
// Server-side apply needs "patch", and "create" for new objects.
func mirrorRules(more ...string) []rbacv1.PolicyRule {
	verbs := append([]string{"create", "patch", "delete"}, more...)
	return []rbacv1.PolicyRule{
		rule("", []string{"services"}, verbs...),
		rule("discovery.k8s.io", []string{"endpointslices"}, verbs...),
		rule(v1beta1.GroupName, []string{v1beta1.ServiceImportPluralName}, verbs...),
	}
}

// agentWriteRoles returns the unbound ClusterRole, and the Role for Boot.SetShared.
func agentWriteRoles(v values) []runtime.Object {
	return append(
		v.grant(AgentName+"-state", AgentName, named(rule("", []string{"services"}, "patch"), v.peeringService().Name)),
		v.controllerClusterRole(mirrorRoleName, mirrorRules()))
}

func mirrorBinding(v scope, name string) *rbacv1.ClusterRoleBinding {
	binding := v.controllerClusterRoleBinding(mirrorRoleName)
	binding.Name = name
	binding.Subjects[0].Name = AgentName
	return binding
}

func upgradeBindingRule(verbs ...string) rbacv1.PolicyRule {
	return named(rule(rbacv1.GroupName, []string{"clusterrolebindings"}, verbs...), watch.UpgradeBindingName)
}

// keepAgentWritesRules let the setup Job call keepAgentWrites.
func keepAgentWritesRules() []rbacv1.PolicyRule {
	return []rbacv1.PolicyRule{
		named(rule(rbacv1.GroupName, []string{"clusterroles"}, "get"), AgentName),
		named(rule(rbacv1.GroupName, []string{"clusterroles"}, "bind"), mirrorRoleName),
		upgradeBindingRule("get", "list", "watch", "create", "patch", "delete"),
	}
}

// keepAgentWrites binds mirrorRoleName for the old agents when a change turns
// on the node API. Their slices would otherwise be stale for as long as one of them
// leads. The controller deletes the binding; see k8s.MirrorGuard.EndUpgrade.
func keepAgentWrites(ctx context.Context, c *apiClient, has *Options, o Options, report func(Step)) error {
	if has == nil || has.hasNodeAPI() || !o.hasNodeAPI() {
		return nil
	}
	owner, err := findObject[rbacv1.ClusterRole](ctx, c, "", AgentName)
	if owner == nil {
		return err
	}
	binding := mirrorBinding(scope{o.Namespace}, watch.UpgradeBindingName)
	// An uninstall deletes the owner, and thereby the binding.
	binding.OwnerReferences = []metav1.OwnerReference{
		{APIVersion: rbacv1.SchemeGroupVersion.String(), Kind: "ClusterRole", Name: owner.Name, UID: owner.UID},
	}
	all, err := kube.Entries(kube.WithKinds([]runtime.Object{binding}))
	if err != nil {
		return err
	}
	// The controller takes its creation for the start of the change.
	if err := c.delete(ctx, all[0], func(Step) {}); err != nil {
		return err
	}
	return c.apply(ctx, all, true, false, report)
}
