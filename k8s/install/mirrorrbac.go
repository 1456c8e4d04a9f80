package install

import (
	"context"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/watch"
)

// keepAgentWrites binds mirrorRoleName for the old agents when a change turns
// on the node API. Their slices would otherwise be stale for as long as one of them
// leads. The controller deletes the binding; see k8s.MirrorGuard.EndUpgrade.
func keepAgentWrites(ctx context.Context, c *kube.Client, has *options.Options, o options.Options, report func(progress.Step)) error {
	if has == nil || has.HasNodeAPI() || !o.HasNodeAPI() {
		return nil
	}
	owner, err := kube.Find[rbacv1.ClusterRole](ctx, c, "", AgentName)
	if owner == nil {
		return err
	}

	binding := &rbacv1.ClusterRoleBinding{
		ObjectMeta: naming.ObjectMeta("", watch.UpgradeBindingName, naming.ControllerComponent),
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: mirrorRoleName},
		Subjects:   []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: AgentName, Namespace: o.Namespace}},
	}
	// An uninstall deletes the owner, and thereby the binding.
	binding.OwnerReferences = []metav1.OwnerReference{
		{APIVersion: rbacv1.SchemeGroupVersion.String(), Kind: "ClusterRole", Name: owner.Name, UID: owner.UID},
	}
	all, err := kube.Entries(kube.WithKinds([]runtime.Object{binding}))
	if err != nil {
		return err
	}
	// The controller takes its creation for the start of the change.
	if err := c.Delete(ctx, all[0], func(progress.Step) {}); err != nil {
		return err
	}
	return c.Apply(ctx, all, true, false, report)
}
