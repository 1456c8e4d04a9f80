package install

import (
	"context"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/util/csaupgrade"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/cilium"
	"causeway/internal/kinds"
	"causeway/k8s"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sweep"
	"causeway/k8s/install/progress"
	"causeway/k8s/watch"
	"causeway/lb"
)

// CiliumOperator is what Cilium's operator writes for ClusterMesh, for "clustermesh migrate mesh".
type CiliumOperator struct {
	// HasMCS means that Cilium's ConfigMap enables the MCS-API.
	HasMCS bool
	// Running has those of cilium.MCSKey and cilium.SyncKey that are on in the operator.
	Running []string
	// Imports has the ServiceImports that are Cilium's, or still have its derived Service.
	Imports []CiliumImport

	api *kube.Client
}

// CiliumImport is a ServiceImport that Cilium has created.
type CiliumImport struct {
	Name lb.Name
	// Service is Cilium's derived Service.
	Service  lb.Name
	Headless bool
	// Exporters are the clusters in its status.
	Exporters []string
	// Derived means that Causeway has its own derived Service, and Exported that
	// this carries the cluster's export to its peers.
	Derived, Exported bool
	// Released means that it is no longer marked as Cilium's, and Adopted that it
	// also has the IPs of Causeway's derived Service.
	Released, Adopted bool
}

// ReadCiliumOperator returns an empty state for a cluster without Cilium.
func ReadCiliumOperator(ctx context.Context, c *Cluster) (*CiliumOperator, error) {
	m := &CiliumOperator{api: c.api}
	found, err := c.detector.FindCilium(ctx)
	if found == nil {
		return m, err
	}

	m.HasMCS = watch.CiliumEnables(cilium.MCSKey, found.Config, corev1.PodSpec{})
	err = errors.Join(m.readOperator(ctx, found), m.readImports(ctx))
	if err != nil && (m.HasMCS || !apierrors.IsForbidden(err)) {
		return nil, fmt.Errorf("reading Cilium's operator and ServiceImports: %w", err)
	}
	return m, nil
}

// readOperator reads pods, because one may outlast a change of the Deployment.
func (m *CiliumOperator) readOperator(ctx context.Context, a *detect.CiliumAgents) error {
	pods, err := kube.List[corev1.Pod](ctx, m.api, a.Namespace, metav1.ListOptions{
		LabelSelector: "io.cilium/app=operator", FieldSelector: "status.phase!=Failed,status.phase!=Succeeded",
	})
	if len(pods) == 0 {
		pods = make([]corev1.Pod, 1) // The next one may follow the ConfigMap.
	}

	for _, key := range []string{cilium.MCSKey, cilium.SyncKey} {
		if slices.ContainsFunc(pods, func(pod corev1.Pod) bool { return watch.CiliumEnables(key, a.Config, pod.Spec) }) {
			m.Running = append(m.Running, key)
		}
	}
	return err
}

func (m *CiliumOperator) readImports(ctx context.Context) error {
	all, err := kube.List[corev1.Service](ctx, m.api, metav1.NamespaceAll, metav1.ListOptions{LabelSelector: v1beta1.LabelServiceName})
	if err != nil {
		return err
	}
	services := map[lb.Name]*corev1.Service{}
	for i, s := range all {
		services[lb.Name{Namespace: s.Namespace, Name: s.Name}] = &all[i]
	}

	return m.eachImport(ctx, func(_ dynamic.ResourceInterface, o *unstructured.Unstructured) error {
		imported, err := kube.FromEntry[v1beta1.ServiceImport](o)
		if err != nil {
			return err
		}
		if i := describeImport(imported, services); !i.Released || services[i.Service] != nil {
			m.Imports = append(m.Imports, i)
		}
		return nil
	})
}

func describeImport(o *v1beta1.ServiceImport, services map[lb.Name]*corev1.Service) CiliumImport {
	i := CiliumImport{
		Name:     lb.Name{Namespace: o.Namespace, Name: o.Name},
		Service:  lb.Name{Namespace: o.Namespace, Name: cilium.DerivedName(o.Namespace, o.Name)},
		Headless: o.Spec.Type == v1beta1.Headless, Released: !watch.IsCiliumImport(o),
	}
	for _, c := range o.Status.Clusters {
		i.Exporters = append(i.Exporters, c.Cluster)
	}

	if ours := services[lb.DerivedName(i.Name)]; ours != nil {
		i.Derived = true
		i.Exported = ours.Annotations[lb.AnnotationExport] != ""
		i.Adopted = i.Released && (i.Headless || slices.Equal(o.Spec.IPs, ours.Spec.ClusterIPs))
	}
	return i
}

func (m *CiliumOperator) eachImport(ctx context.Context, visit sweep.Visitor) error {
	return sweep.New(m.api, nil).Each(ctx, sweep.Query{Kind: kinds.Named(v1beta1.ServiceImportKindName)}, visit)
}

// Release marks Cilium's ServiceImports as Causeway's, whose leader then adopts them.
// An operator that still runs marks them as its own again.
func (m *CiliumOperator) Release(ctx context.Context) error {
	return m.eachImport(ctx, func(api dynamic.ResourceInterface, o *unstructured.Unstructured) error {
		if !watch.IsCiliumImport(o) {
			return nil
		}

		annotations := o.GetAnnotations()
		annotations[sweep.AnnotationDerived] = sweep.DerivedName(o, o.GetName())
		delete(annotations, cilium.FamiliesAnnotation)
		o.SetAnnotations(annotations)

		// Server-side apply can only remove the fields that its own manager has.
		managers := sets.New[string]()
		for _, f := range o.GetManagedFields() {
			managers.Insert(f.Manager)
		}
		for _, part := range []string{"", "status"} {
			if err := csaupgrade.UpgradeManagedFields(o, managers, k8s.ManagedBy, csaupgrade.Subresource(part)); err != nil {
				return err
			}
		}

		_, err := api.Update(ctx, o, metav1.UpdateOptions{})
		return err
	})
}

// RemoveStale deletes what Cilium no longer updates, and DNS would keep serving: its
// headless derived Services, and its EndpointSlices of exported and remote pods. It leaves
// them behind even when ClusterMesh is disabled. Causeway has its own.
func (m *CiliumOperator) RemoveStale(ctx context.Context) error {
	s := sweep.New(m.api, func(progress.Step) {})
	services := sweep.Query{Kind: kinds.Named("Service"), Labels: v1beta1.LabelServiceName}
	copies := sweep.Query{
		Kind:   kinds.Named("EndpointSlice"),
		Labels: fmt.Sprintf("%s in (%s,%s)", discoveryv1.LabelManagedBy, cilium.ExportManager, cilium.MirrorManager),
	}

	return errors.Join(
		s.DeleteAll(ctx, services, "", func(o *unstructured.Unstructured) bool {
			name := lb.Name{Namespace: o.GetNamespace(), Name: o.GetName()}
			return slices.ContainsFunc(m.Imports, func(i CiliumImport) bool { return i.Service == name && i.Headless })
		}),
		s.DeleteAll(ctx, copies, "", nil))
}
