package etcdstore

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

// CheckRollout is CheckChange for a StatefulSet whose pods may not run
// the installed options, because a rollout is under way or has failed.
func CheckRollout(ctx context.Context, api *kube.Client, has, o options.Options) error {
	store, err := kube.Find[appsv1.StatefulSet](ctx, api, o.Namespace, naming.Store)
	if err != nil {
		return err
	} else if store == nil {
		return CheckChange(ctx, api, has, o)
	}
	// kubectl applies the chart while the setup Job runs. Nothing is left to prevent.
	running := o
	readPods(&running, &store.Spec.Template)
	changes, err := changesPods(running, o)
	if err != nil {
		return err
	}
	if !changes && has.Etcd.Members == o.Etcd.Members && has.Etcd.StorageSize == o.Etcd.StorageSize &&
		slices.Equal(has.Etcd.Nodes, o.Etcd.Nodes) {
		return nil
	}
	pods, err := kube.List[corev1.Pod](ctx, api, o.Namespace, metav1.ListOptions{
		LabelSelector: naming.LabelComponent + "=" + naming.StoreComponent,
	})
	if err != nil {
		return fmt.Errorf("the API server %s: list the etcd Pods: %w", api.Host, err)
	}
	// If no member got ready with the new template, a rollback restarts none that works.
	if current := store.Status.CurrentRevision; current != store.Status.UpdateRevision &&
		!slices.ContainsFunc(pods, func(p corev1.Pod) bool {
			return podstatus.IsReady(&p) && p.Labels[appsv1.StatefulSetRevisionLabel] != current
		}) {
		templates, err := revisions(ctx, api, o.Namespace, naming.StoreComponent)
		if err != nil {
			return err
		}
		if template, found := templates[current]; found {
			has.Etcd.Workload = o.Etcd.Workload // Equal resources then keep their notation.
			readPods(&has, &template)
		}
	}
	return CheckChange(ctx, api, has, o)
}

// revisions returns a component's current and earlier pod templates, by the
// names of their ControllerRevisions.
func revisions(
	ctx context.Context, api *kube.Client, namespace, component string,
) (map[string]corev1.PodTemplateSpec, error) {
	all, err := kube.List[appsv1.ControllerRevision](ctx, api, namespace, metav1.ListOptions{
		LabelSelector: naming.LabelComponent + "=" + component,
	})
	if err != nil {
		return nil, fmt.Errorf("the API server %s: list ControllerRevisions: %w", api.Host, err)
	}
	templates := map[string]corev1.PodTemplateSpec{}
	for _, revision := range all {
		if templates[revision.Name], err = kube.TemplateOf(revision); err != nil {
			return nil, err
		}
	}
	return templates, nil
}
