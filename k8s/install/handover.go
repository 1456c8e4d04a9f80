package install

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// Helm adopts an existing object only if it has naming.LabelManagedBy and these annotations.
const (
	annotationHelmRelease   = "meta.helm.sh/release-name"
	annotationHelmNamespace = "meta.helm.sh/release-namespace"
)

// Stored is Installed, but also returns the options of a Helm release, including
// those that its setup Job has detected.
func (c *Cluster) Stored(ctx context.Context, namespace string) (*options.Options, error) {
	o, err := c.Installed(ctx, namespace)
	if !errors.Is(err, ErrHelmRelease) {
		return o, err
	}
	stored, err := kube.Find[corev1.ConfigMap](ctx, c.api, namespace, OptionsName)
	if err != nil {
		return nil, err
	} else if stored == nil {
		return nil, fmt.Errorf("the Helm release has no ConfigMap %s/%s with its options: "+
			"run helm upgrade, which stores them", namespace, OptionsName)
	}
	if o, err = options.ParseStored(stored, yaml.UnmarshalStrict); err != nil {
		return nil, err
	}
	etcdstore.FollowGrowth(ctx, c.api, stored, o)
	return o, nil
}

// Handover configures [Cluster.HandOver].
type Handover struct {
	// Release is the name of the future Helm release.
	Release string
	// FieldManager is that of the tool that will apply the chart.
	FieldManager string
}

// HandOver prepares the CLI's installation in a namespace for "helm install". It
// changes only metadata, so no pod restarts. It is idempotent.
func (c *Cluster) HandOver(ctx context.Context, namespace string, h Handover, report func(progress.Step)) error {
	o, err := c.Installed(ctx, namespace)
	if err != nil {
		return err
	}
	all, err := chart.Entries(*o)
	if err != nil {
		return err
	}
	// The chart renders neither the namespace and the options, nor the GatewayClass.
	for _, e := range all[2:] {
		if e.String() == chart.GatewayClass().String() {
			continue
		}
		err := c.handOver(ctx, e, namespace, h)
		for apierrors.IsConflict(err) { // Its controller has updated its status.
			err = c.handOver(ctx, e, namespace, h)
		}
		switch {
		case apierrors.IsNotFound(err): // Helm creates it.
		case err != nil:
			return c.api.Explain(e, err)
		default:
			report(progress.Step{Object: e.String(), Did: progress.Configured})
		}
	}
	return nil
}

// handOver also gives the CLI's fields to the new field manager. Server-side apply,
// which Helm 4 uses, could otherwise neither change nor remove them.
func (c *Cluster) handOver(ctx context.Context, e kube.Entry, namespace string, h Handover) error {
	has, err := c.api.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{})
	if err != nil {
		return err
	}
	appliedBy := func(manager string) func(metav1.ManagedFieldsEntry) bool {
		return func(f metav1.ManagedFieldsEntry) bool {
			return f.Manager == manager && f.Operation == metav1.ManagedFieldsOperationApply && f.Subresource == ""
		}
	}
	managers := has.GetManagedFields()
	if slices.ContainsFunc(managers, appliedBy(kube.FieldManager)) && h.FieldManager != kube.FieldManager {
		managers = slices.DeleteFunc(managers, appliedBy(h.FieldManager)) // from an abandoned handover
		managers[slices.IndexFunc(managers, appliedBy(kube.FieldManager))].Manager = h.FieldManager
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{
		"resourceVersion": has.GetResourceVersion(), "managedFields": managers,
		"labels":      map[string]string{naming.LabelManagedBy: "Helm"},
		"annotations": map[string]string{annotationHelmRelease: h.Release, annotationHelmNamespace: namespace},
	}})
	if err != nil {
		return err
	}
	_, err = c.api.Resource(e).Patch(ctx, e.GetName(), types.MergePatchType, patch,
		metav1.PatchOptions{FieldManager: h.FieldManager})
	return err
}
