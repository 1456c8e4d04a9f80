// Package sweep removes what the agents and the controller have written to the Kubernetes API,
// and what a purge would otherwise leave behind.
package sweep

import (
	"context"
	"errors"
	"fmt"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/util/retry"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/kinds"
	"causeway/k8s"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/progress"
	"causeway/k8s/install/rbac"
	"causeway/k8s/objects"
	"causeway/lb"
)

// AnnotationDerived names a ServiceImport's derived Service. Other implementations
// set it too, but derive other names.
const AnnotationDerived = "multicluster.kubernetes.io/derived-service"

// writers are the field managers of the agents and the controller.
var writers = []string{k8s.ManagedBy, naming.Agent, naming.Controller}

// A Sweeper removes what the agents and the controller have written to the API.
// They must have stopped, or lost their permissions. All methods can be repeated.
type Sweeper struct {
	api    *kube.Client
	report func(progress.Step)
}

// New returns a sweeper that reports what it has changed.
func New(api *kube.Client, report func(progress.Step)) Sweeper { return Sweeper{api, report} }

// Rules are the permissions of removeMirrors and resetStatuses.
func Rules() []rbacv1.PolicyRule {
	rules := []rbacv1.PolicyRule{
		rbac.Rule(discoveryv1.GroupName, []string{"endpointslices"}, "list", "delete"),
		rbac.Rule("", []string{"services"}, "list", "delete"),
		rbac.Rule(v1beta1.GroupName, []string{v1beta1.ServiceImportPluralName}, "update", "delete"),
		rbac.Rule(v1beta1.GroupName, []string{v1beta1.ServiceExportPluralName}, "list", "delete"),
	}
	for all := statusKinds(); len(all) > 0; all = all.NotIn(all[0].Group) {
		group := all[0].Group
		rules = append(rules, rbac.Rule(group, all.In(group).Resources(""), "list"),
			rbac.Rule(group, all.In(group).Resources("/status"), "update"))
	}
	return rules
}

// RemoveMirrors deletes the mirrored EndpointSlices, whose addresses kube-proxy and
// DNS would keep using, the derived Services and ServiceImports, and what the controller
// has generated for annotations.
func (s Sweeper) RemoveMirrors(ctx context.Context) error {
	mirrors := fmt.Sprintf("%s in (%s,%s)", discoveryv1.LabelManagedBy, k8s.ManagedBy, k8s.ExportedBy)
	return errors.Join(
		s.DeleteAll(ctx, Query{Kind: kinds.Named("EndpointSlice"), Labels: mirrors}, "mirrored EndpointSlices", nil),
		s.DeleteAll(ctx, Query{Kind: kinds.Named("Service"), Labels: v1beta1.LabelServiceName}, "derived Services",
			func(o *unstructured.Unstructured) bool {
				return o.GetName() == DerivedName(o, o.GetAnnotations()[lb.AnnotationImport])
			}),
		s.DeleteAll(ctx, Query{Kind: kinds.Named("EndpointSlice"), Labels: objects.HostSlices},
			"EndpointSlices of external hosts", nil),
		s.DeleteAll(ctx, Query{Kind: kinds.Named(v1beta1.ServiceExportKindName), Labels: objects.LabelExportedBy},
			"generated ServiceExports", func(o *unstructured.Unstructured) bool { return objects.IsGeneratedExport(o) }),
		s.removeImports(ctx))
}

func DerivedName(o *unstructured.Unstructured, service string) string {
	return lb.DerivedName(lb.Name{Namespace: o.GetNamespace(), Name: service}).Name
}

// removeImports only releases a ServiceImport that somebody else has declared too.
func (s Sweeper) removeImports(ctx context.Context) error {
	imports := Query{Kind: kinds.Named(v1beta1.ServiceImportKindName)}
	served := func(o *unstructured.Unstructured) bool {
		return o.GetAnnotations()[AnnotationDerived] == DerivedName(o, o.GetName())
	}
	if err := s.DeleteAll(ctx, imports, "ServiceImports", func(o *unstructured.Unstructured) bool {
		return served(o) && kube.SpecManagedBy(o, writers...)
	}); err != nil {
		return err
	}
	return s.Each(ctx, imports, func(api dynamic.ResourceInterface, o *unstructured.Unstructured) (err error) {
		if served(o) && o.GetDeletionTimestamp() == nil {
			unstructured.RemoveNestedField(o.Object, "metadata", "annotations", AnnotationDerived)
			unstructured.RemoveNestedField(o.Object, "spec", "ips")
			_, err = api.Update(ctx, o, metav1.UpdateOptions{})
		}
		return err
	})
}

// A Query selects objects of a kind, by default in all namespaces.
type Query struct {
	Kind              kinds.Kind
	namespace, Labels string
}

// v1Kind describes a resource such as "jobs.batch" that package kinds lacks.
func v1Kind(name string) kinds.Kind {
	resource, group, _ := strings.Cut(name, ".")
	return kinds.Kind{Resource: resource, Group: group, Versions: []string{"v1"}}
}

type Visitor func(dynamic.ResourceInterface, *unstructured.Unstructured) error

// Each visits objects in the first version that the cluster serves, if any. It
// starts over after a conflict or a transient error.
func (s Sweeper) Each(ctx context.Context, q Query, visit Visitor) error {
	again := func(err error) bool {
		return ctx.Err() == nil && (apierrors.IsConflict(err) || apierrors.IsResourceExpired(err) || kube.Transient(err))
	}
	for _, version := range q.Kind.Versions {
		api := s.api.Dynamic.Resource(schema.GroupVersionResource{
			Group: q.Kind.Group, Version: version, Resource: q.Kind.Resource,
		})
		err := retry.OnError(retry.DefaultBackoff, again, func() error { return q.pages(ctx, api, visit) })
		if err == nil {
			return ctx.Err() // OnError hides a cancellation.
		} else if !apierrors.IsNotFound(err) {
			return fmt.Errorf("the API server %s: clean up %s: %w", s.api.Host, q.Kind.Resource, err)
		}
	}
	return nil
}

// pages returns the first error, but one object's does not spare the others.
func (q Query) pages(ctx context.Context, api dynamic.NamespaceableResourceInterface, visit Visitor) (first error) {
	for options := (metav1.ListOptions{LabelSelector: q.Labels, Limit: 500}); ; {
		page, err := api.Namespace(q.namespace).List(ctx, options)
		if err != nil {
			return err
		}
		for _, o := range page.Items {
			if err := visit(api.Namespace(o.GetNamespace()), &o); err != nil && !apierrors.IsNotFound(err) && first == nil {
				first = fmt.Errorf("%s: %w", kube.Entry{Unstructured: &o}, err)
			}
		}
		options.Continue = page.GetContinue()
		if options.Continue == "" {
			return first
		}
	}
}

// DeleteAll deletes the objects that ours accepts, or all if it is nil, and reports
// their number. It does not wait for finalizers.
func (s Sweeper) DeleteAll(ctx context.Context, q Query, what string, ours func(*unstructured.Unstructured) bool) error {
	deleted := 0
	err := s.Each(ctx, q, func(api dynamic.ResourceInterface, o *unstructured.Unstructured) error {
		if o.GetDeletionTimestamp() != nil || (ours != nil && !ours(o)) {
			return nil
		}
		options := metav1.NewPreconditionDeleteOptions(string(o.GetUID()))
		options.PropagationPolicy = new(metav1.DeletePropagationBackground)
		err := api.Delete(ctx, o.GetName(), *options)
		if err == nil {
			deleted++
		}
		return err
	})
	if deleted > 0 {
		s.report(progress.Step{Object: what, Did: progress.Deleted, Text: fmt.Sprint(deleted)})
	}
	return err
}

// find names an object that matches, or returns "".
func (s Sweeper) find(ctx context.Context, q Query, match func(*unstructured.Unstructured) bool) (name string, err error) {
	err = s.Each(ctx, q, func(_ dynamic.ResourceInterface, o *unstructured.Unstructured) error {
		if name == "" && o.GetDeletionTimestamp() == nil && match(o) {
			name = kube.Entry{Unstructured: o}.String()
		}
		return nil
	})
	return name, err
}
