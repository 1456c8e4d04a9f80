package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"causeway/internal/helmvalues"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// This file prepares etcd's volumes and StatefulSet for the objects that Install or
// Helm applies next.

// CheckData rejects options that do not fit the data that exists.
func CheckData(ctx context.Context, api *kube.Client, o options.Options) error {
	store, err := Keeper(api, o.Namespace).Survey(ctx)
	if err != nil || !store.Used() {
		return err
	}
	switch s := store.Existing(); {
	case s.OnNodes && o.Etcd.StorageClass != "":
		return fmt.Errorf("%s: etcd's data is on the nodes' disks, and cannot move to volumes: leave the class out",
			helmvalues.Name("etcd-storage-class"))
	case !s.OnNodes && len(o.Etcd.Nodes) > 0:
		return fmt.Errorf("%s: etcd's data is in volumes, and cannot move to the nodes' disks: "+
			"leave the nodes out, and see %s", helmvalues.Name("etcd-nodes"), helmvalues.Name("etcd-node-selector"))
	}
	small := smallClaims(store, o.Etcd.StorageSize)
	if len(small) == 0 {
		return nil
	}
	classes, err := api.Resource(kube.OfKind("storage.k8s.io/v1", "StorageClass")).List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list StorageClasses: %w", api.Host, err)
	}
	for _, claim := range small {
		name := ""
		if claim.Spec.StorageClassName != nil {
			name = *claim.Spec.StorageClassName
		}
		if !slices.ContainsFunc(classes.Items, func(class unstructured.Unstructured) bool {
			return class.GetName() == name && class.Object["allowVolumeExpansion"] == true
		}) {
			return fmt.Errorf("%s: the claim %s cannot grow from %s, because its StorageClass %q does not have "+
				"allowVolumeExpansion: set that if its driver supports it",
				helmvalues.Setting("etcd-storage-size", o.Etcd.StorageSize), claim.Name,
				claim.Spec.Resources.Requests.Storage(), name)
		}
	}
	return nil
}

// smallClaims returns the claims of provisioned volumes that request less than size.
// A directory on a node has no size of its own.
func smallClaims(store *etcdkeeper.Objects, size string) (small []*corev1.PersistentVolumeClaim) {
	if s := store.Existing(); s == nil || s.OnNodes {
		return nil
	}
	for _, claim := range store.Claims {
		if claim != nil && claim.Status.Phase == corev1.ClaimBound &&
			options.IsLarger(size, *claim.Spec.Resources.Requests.Storage()) {
			small = append(small, claim)
		}
	}
	return small
}

// Prepare finds or places etcd's data, and grows its volumes.
func Prepare(ctx context.Context, api *kube.Client, o options.Options, report func(progress.Step)) error {
	client := Keeper(api, o.Namespace)
	set, err := chart.StoreStatefulSet(o)
	if err != nil {
		return err
	}
	before, err := client.Survey(ctx)
	if err != nil {
		return err
	}
	setup := etcdkeeper.Setup{
		Spec: chart.StoreSpec(&o), Pod: &set.Spec.Template.Spec, Size: resource.MustParse(o.Etcd.StorageSize),
	}
	if !setup.Spec.OnNodes && o.Release != "" {
		err := checkStorage(ctx, api, o)
		setup.Spec.OnNodes = errors.Is(err, errNoDefaultClass)
		if kube.FromServer(err) {
			return err
		}
	}
	state, err := client.Establish(ctx, setup)
	if err != nil {
		return fmt.Errorf("prepare etcd's volumes: %w", err)
	}
	if before.Record == nil {
		step := progress.Step{Object: "ConfigMap " + o.Namespace + "/" + etcdkeeper.StateName, Did: progress.Created}
		var nodes []string
		for _, slot := range state.Slots {
			if slot.Node != "" {
				nodes = append(nodes, slot.Node)
			}
		}
		step.Text = "etcd's data goes"
		if before.Used() {
			step.Text = "etcd's data was found"
		}
		if state.OnNodes {
			step.Text += " on the disks of " + progress.Nodes(nodes)
		} else {
			step.Text += " in volumes"
		}
		report(step)
	}
	for _, claim := range smallClaims(before, o.Etcd.StorageSize) {
		if err := kube.Patch(ctx, api, claim, map[string]any{"spec": map[string]any{"resources": map[string]any{
			"requests": map[string]string{"storage": o.Etcd.StorageSize},
		}}}); err != nil {
			return err
		}
		object := "PersistentVolumeClaim " + o.Namespace + "/" + claim.Name
		report(progress.Step{Object: object, Did: progress.Configured, Text: o.Etcd.StorageSize})
	}
	if before.Set == nil || sameClaim(before.Set.Spec.VolumeClaimTemplates[0], set.Spec.VolumeClaimTemplates[0]) {
		return nil
	}
	wanted, err := kube.Entries(kube.WithKinds([]runtime.Object{set}))
	if err != nil {
		return err
	}
	return replaceClaimTemplates(ctx, api, wanted[0], report)
}

func sameClaim(a, b corev1.PersistentVolumeClaim) bool {
	return equality.Semantic.DeepEqual(a.Spec.Resources, b.Spec.Resources) &&
		equality.Semantic.DeepEqual(a.Spec.StorageClassName, b.Spec.StorageClassName)
}

func specOf(e *unstructured.Unstructured) map[string]any { return e.Object["spec"].(map[string]any) }

// replaceClaimTemplates recreates the StatefulSet with the claim templates of wanted,
// which are immutable. The pods keep running, and the new StatefulSet adopts them.
func replaceClaimTemplates(ctx context.Context, api *kube.Client, wanted kube.Entry, report func(progress.Step)) error {
	client := api.Resource(wanted)
	live, err := client.Get(ctx, naming.Store, metav1.GetOptions{})
	if err != nil {
		return api.Explain(wanted, err)
	}
	next := kube.OfKind(live.GetAPIVersion(), live.GetKind())
	next.SetName(naming.Store)
	next.SetLabels(live.GetLabels())
	next.SetAnnotations(live.GetAnnotations())
	next.Object["spec"] = specOf(live)
	specOf(live)["volumeClaimTemplates"] = specOf(wanted.Unstructured)["volumeClaimTemplates"]
	if err := client.Delete(ctx, naming.Store, metav1.DeleteOptions{
		PropagationPolicy: new(metav1.DeletePropagationOrphan),
		Preconditions:     &metav1.Preconditions{UID: new(live.GetUID())},
	}); err != nil {
		return api.Explain(wanted, err)
	}
	if err := api.Watch(ctx, wanted, func(now *unstructured.Unstructured) (bool, error) {
		return now == nil || now.GetUID() != live.GetUID(), nil
	}); err != nil {
		return err
	}
	// Unlike a POST, RBAC can restrict an apply to one name.
	created, err := client.Apply(ctx, naming.Store, next.Unstructured, kube.ApplyOptions(false, false))
	if err != nil {
		return api.Explain(wanted, err)
	}
	// Give the fields back to their owners, or Helm's next apply would conflict.
	patch := jsontree.Text(map[string]any{"metadata": map[string]any{"managedFields": live.GetManagedFields()}})
	_, err = client.Patch(ctx, created.GetName(), types.MergePatchType, []byte(patch), metav1.PatchOptions{})
	if err != nil {
		return api.Explain(wanted, err)
	}
	report(progress.Step{Object: wanted.String(), Did: progress.Configured, Text: "recreated with a new claim template"})
	return nil
}

// changeStatefulSet returns all with a changed copy of etcd's StatefulSet, if that exists in
// the cluster.
func changeStatefulSet(
	ctx context.Context, api *kube.Client, all []kube.Entry, change func(spec, live map[string]any),
) ([]kube.Entry, error) {
	i := slices.IndexFunc(all, func(e kube.Entry) bool { return e.GetKind() == "StatefulSet" })
	live, err := api.Resource(all[i]).Get(ctx, naming.Store, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return all, nil
	} else if err != nil {
		return nil, api.Explain(all[i], err)
	}
	all = slices.Clone(all)
	all[i] = kube.Entry{Unstructured: all[i].DeepCopy()}
	change(specOf(all[i].Unstructured), specOf(live))
	return all, nil
}

// WithLiveSpec is for a dry run, which comes before Prepare.
func WithLiveSpec(ctx context.Context, api *kube.Client, all []kube.Entry) ([]kube.Entry, error) {
	return changeStatefulSet(ctx, api, all, func(spec, live map[string]any) {
		spec["replicas"], spec["volumeClaimTemplates"] = live["replicas"], live["volumeClaimTemplates"]
	})
}

// WithoutReplicas leaves the number of a running etcd's pods to the controller.
func WithoutReplicas(ctx context.Context, api *kube.Client, all []kube.Entry) ([]kube.Entry, error) {
	return changeStatefulSet(ctx, api, all, func(spec, _ map[string]any) { delete(spec, "replicas") })
}
