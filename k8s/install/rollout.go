package install

import (
	"context"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/install/options"
)

// checkStoreRollout is checkStoreChange for a StatefulSet whose pods may not run
// the installed options, because a rollout is under way or has failed.
func (pf preflight) checkStoreRollout(ctx context.Context, has, o options.Options) error {
	store, err := kube.Find[appsv1.StatefulSet](ctx, pf.api, o.Namespace, StoreName)
	if err != nil {
		return err
	} else if store == nil {
		return pf.checkStoreChange(ctx, has, o)
	}
	// kubectl applies the chart while the setup Job runs. Nothing is left to prevent.
	running := o
	readStorePods(&running, &store.Spec.Template)
	changes, err := changesStorePods(running, o)
	if err != nil {
		return err
	}
	if !changes && has.Etcd.Members == o.Etcd.Members && has.Etcd.StorageSize == o.Etcd.StorageSize &&
		slices.Equal(has.Etcd.Nodes, o.Etcd.Nodes) {
		return nil
	}
	pods, err := kube.List[corev1.Pod](ctx, pf.api, o.Namespace, metav1.ListOptions{
		LabelSelector: naming.LabelComponent + "=" + naming.StoreComponent,
	})
	if err != nil {
		return fmt.Errorf("the API server %s: list the etcd Pods: %w", pf.api.Host, err)
	}
	// If no member got ready with the new template, a rollback restarts none that works.
	if current := store.Status.CurrentRevision; current != store.Status.UpdateRevision &&
		!slices.ContainsFunc(pods, func(p corev1.Pod) bool {
			return podstatus.IsReady(&p) && p.Labels[appsv1.StatefulSetRevisionLabel] != current
		}) {
		templates, err := revisions(ctx, pf.api, o.Namespace, naming.StoreComponent)
		if err != nil {
			return err
		}
		if template, found := templates[current]; found {
			has.Etcd.Workload = o.Etcd.Workload // Equal resources then keep their notation.
			readStorePods(&has, &template)
		}
	}
	return pf.checkStoreChange(ctx, has, o)
}

// withoutFailedAgents removes the nodes whose agent is not ready. Taking it off
// such a node loses nothing, and undoes a change that put it there.
func withoutFailedAgents(
	ctx context.Context, api *kube.Client, namespace string, nodes []corev1.Node,
) ([]corev1.Node, error) {
	agents, err := kube.List[corev1.Pod](ctx, api, namespace, metav1.ListOptions{
		LabelSelector: naming.LabelComponent + "=" + naming.AgentComponent,
	})
	if err != nil && !kube.Unreadable(err) {
		return nil, fmt.Errorf("the API server %s: list the agents' Pods: %w", api.Host, err)
	}
	failed := map[string]bool{}
	for _, p := range agents {
		failed[p.Spec.NodeName] = !podstatus.IsReady(&p) && p.DeletionTimestamp == nil
	}
	return slices.DeleteFunc(nodes, func(n corev1.Node) bool { return failed[n.Name] }), nil
}
