package objects

// This file has the objects that the controller generates for two annotations: the
// EndpointSlices of external hosts, and the ServiceExports of a namespace.

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	mcs "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/lb/routing"
)

// Kinds that only these features cache.
const (
	KindEndpointSlice = "EndpointSlice"
	KindServiceExport = mcs.ServiceExportKindName
)

const (
	// AnnotationExportServices, on a Namespace, selects the Services to export.
	AnnotationExportServices = "causeway.io/export-services"
	// LabelExportedBy marks the ServiceExports that were generated for it.
	LabelExportedBy = "causeway.io/exported-by"

	// HostSliceManager is the managed-by label of an external host's EndpointSlices,
	// and HostSlices selects them. No other slices are cached.
	HostSliceManager = "external-host.causeway.io"
	HostSlices       = discoveryv1.LabelManagedBy + "=" + HostSliceManager
)

// IsGeneratedExport reports whether a ServiceExport is the controller's to delete. One
// that a user has applied since is the user's, although it still has the label.
func IsGeneratedExport(o metav1.Object) bool {
	applied := slices.ContainsFunc(o.GetManagedFields(), func(f metav1.ManagedFieldsEntry) bool {
		return f.Operation == metav1.ManagedFieldsOperationApply && f.Subresource == ""
	})
	annotations := o.GetAnnotations()
	declared := annotations[corev1.LastAppliedConfigAnnotation] != "" || annotations["meta.helm.sh/release-name"] != ""

	return o.GetLabels()[LabelExportedBy] != "" && !applied && !declared
}

// IsDerived reports whether a Service stands for a ServiceImport, in any implementation.
func IsDerived(s *corev1.Service) bool {
	_, derived := s.Labels[mcs.LabelServiceName]
	return derived
}

// stripExport keeps only an export's identity, and its label if it is generated.
func stripExport(export *mcs.ServiceExport) {
	meta := metav1.ObjectMeta{
		Namespace: export.Namespace, Name: export.Name, UID: export.UID, ResourceVersion: export.ResourceVersion,
	}
	if IsGeneratedExport(export) {
		meta.Labels = only(export.Labels, LabelExportedBy)
	}

	*export = mcs.ServiceExport{ObjectMeta: meta}
}

// CreateExport creates a ServiceExport for a Service, unless it has one.
func (w *Writer) CreateExport(of *corev1.Service) {
	id := routing.ID{Kind: KindServiceExport, Namespace: of.Namespace, Name: of.Name}
	r := w.c.resources[KindServiceExport]

	w.exports.put(id, func(ctx context.Context) error {
		if s := w.c.Get(IDOf(of)); s == nil || s.GetUID() != of.UID {
			return nil
		}

		// The Service's labels are not copied: Argo CD would prune the export.
		export := metav1.PartialObjectMetadata{
			APIVersion: r.client().APIVersion().String(), Kind: KindServiceExport,
			Namespace: of.Namespace, Name: of.Name, Labels: map[string]string{LabelExportedBy: "namespace"},
			OwnerReferences: []metav1.OwnerReference{
				{APIVersion: "v1", Kind: routing.KindService, Name: of.Name, UID: of.UID},
			},
		}
		request := r.client().Post().Namespace(of.Namespace).Resource(r.Resource).
			Param("fieldManager", FieldManager).SetHeader("Content-Type", runtime.ContentTypeJSON)

		err := send(ctx, request, export)
		switch {
		case apierrors.IsAlreadyExists(err), apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause):
			return nil
		case apierrors.IsNotFound(err):
			w.Warn(of, "NotExported", "Its Namespace has "+AnnotationExportServices+", but the ServiceExport CRD "+
				"is not installed: see docs/use/share.md#serviceexports")
		case rejected(err), apierrors.IsForbidden(err):
			w.Warn(of, "NotExported", fmt.Sprintf("Cannot create its ServiceExport: %v", err))
		}

		return err
	})
}

// DeleteExport cancels a pending CreateExport, and deletes the export if it is generated.
func (w *Writer) DeleteExport(id routing.ID) {
	w.exports.put(id, func(ctx context.Context) error {
		export := w.c.Get(id)
		if export == nil || export.GetLabels()[LabelExportedBy] == "" {
			return nil
		}

		return w.c.deleteUnchanged(ctx, export)
	})
}

// DeleteSlice cancels a pending ApplySlice, and deletes the slice if it is cached.
func (w *Writer) DeleteSlice(id routing.ID) {
	w.services.put(id, func(ctx context.Context) error {
		slice := w.c.Get(id)
		if slice == nil {
			return nil
		}

		return w.c.deleteUnchanged(ctx, slice)
	})
}

// deleteUnchanged leaves an object that has changed since it was cached. The feed then
// delivers the new version.
func (c *Client) deleteUnchanged(ctx context.Context, o Object) error {
	r := c.resources[IDOf(o).Kind]
	request := r.client().Delete().Namespace(o.GetNamespace()).Resource(r.Resource).Name(o.GetName()).
		SetHeader("Content-Type", runtime.ContentTypeJSON)
	same := metav1.Preconditions{UID: new(o.GetUID()), ResourceVersion: new(o.GetResourceVersion())}

	err := send(ctx, request, metav1.DeleteOptions{Preconditions: &same})
	if superseded(err) {
		return nil
	}

	return err
}
