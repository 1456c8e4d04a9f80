package install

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
	"causeway/k8s/install/progress"
	"causeway/k8s/install/rbac"
	"causeway/k8s/objects"
	"causeway/lb"
)

// annotationDerived names a ServiceImport's derived Service. Other implementations
// set it too, but derive other names.
const annotationDerived = "multicluster.kubernetes.io/derived-service"

// writers are the field managers of the agents and the controller.
var writers = []string{k8s.ManagedBy, AgentName, ControllerName}

// A sweeper removes what the agents and the controller have written to the API.
// They must have stopped, or lost their permissions. All methods can be repeated.
type sweeper struct {
	api    *apiClient
	report func(progress.Step)
}

// sweeperRules are the permissions of removeMirrors and resetStatuses.
func sweeperRules() []rbacv1.PolicyRule {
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

// removeMirrors deletes the mirrored EndpointSlices, whose addresses kube-proxy and
// DNS would keep using, the derived Services and ServiceImports, and what the controller
// has generated for annotations.
func (s sweeper) removeMirrors(ctx context.Context) error {
	mirrors := fmt.Sprintf("%s in (%s,%s)", discoveryv1.LabelManagedBy, k8s.ManagedBy, k8s.ExportedBy)
	return errors.Join(
		s.deleteAll(ctx, query{kind: kinds.Named("EndpointSlice"), labels: mirrors}, "mirrored EndpointSlices", nil),
		s.deleteAll(ctx, query{kind: kinds.Named("Service"), labels: v1beta1.LabelServiceName}, "derived Services",
			func(o *unstructured.Unstructured) bool {
				return o.GetName() == derivedName(o, o.GetAnnotations()[lb.AnnotationImport])
			}),
		s.deleteAll(ctx, query{kind: kinds.Named("EndpointSlice"), labels: objects.HostSlices},
			"EndpointSlices of external hosts", nil),
		s.deleteAll(ctx, query{kind: kinds.Named(v1beta1.ServiceExportKindName), labels: objects.LabelExportedBy},
			"generated ServiceExports", func(o *unstructured.Unstructured) bool { return objects.IsGeneratedExport(o) }),
		s.removeImports(ctx))
}

func derivedName(o *unstructured.Unstructured, service string) string {
	return lb.DerivedName(lb.Name{Namespace: o.GetNamespace(), Name: service}).Name
}

// removeImports only releases a ServiceImport that somebody else has declared too.
func (s sweeper) removeImports(ctx context.Context) error {
	imports := query{kind: kinds.Named(v1beta1.ServiceImportKindName)}
	served := func(o *unstructured.Unstructured) bool {
		return o.GetAnnotations()[annotationDerived] == derivedName(o, o.GetName())
	}
	if err := s.deleteAll(ctx, imports, "ServiceImports", func(o *unstructured.Unstructured) bool {
		return served(o) && kube.SpecManagedBy(o, writers...)
	}); err != nil {
		return err
	}
	return s.each(ctx, imports, func(api dynamic.ResourceInterface, o *unstructured.Unstructured) (err error) {
		if served(o) && o.GetDeletionTimestamp() == nil {
			unstructured.RemoveNestedField(o.Object, "metadata", "annotations", annotationDerived)
			unstructured.RemoveNestedField(o.Object, "spec", "ips")
			_, err = api.Update(ctx, o, metav1.UpdateOptions{})
		}
		return err
	})
}

// A query selects objects of a kind, by default in all namespaces.
type query struct {
	kind              kinds.Kind
	namespace, labels string
}

// v1Kind describes a resource such as "jobs.batch" that package kinds lacks.
func v1Kind(name string) kinds.Kind {
	resource, group, _ := strings.Cut(name, ".")
	return kinds.Kind{Resource: resource, Group: group, Versions: []string{"v1"}}
}

type visitor func(dynamic.ResourceInterface, *unstructured.Unstructured) error

// each visits objects in the first version that the cluster serves, if any. It
// starts over after a conflict or a transient error.
func (s sweeper) each(ctx context.Context, q query, visit visitor) error {
	again := func(err error) bool {
		return ctx.Err() == nil && (apierrors.IsConflict(err) || apierrors.IsResourceExpired(err) || kube.Transient(err))
	}
	for _, version := range q.kind.Versions {
		api := s.api.Dynamic.Resource(schema.GroupVersionResource{
			Group: q.kind.Group, Version: version, Resource: q.kind.Resource,
		})
		err := retry.OnError(retry.DefaultBackoff, again, func() error { return q.pages(ctx, api, visit) })
		if err == nil {
			return ctx.Err() // OnError hides a cancellation.
		} else if !apierrors.IsNotFound(err) {
			return fmt.Errorf("the API server %s: clean up %s: %w", s.api.Host, q.kind.Resource, err)
		}
	}
	return nil
}

// pages returns the first error, but one object's does not spare the others.
func (q query) pages(ctx context.Context, api dynamic.NamespaceableResourceInterface, visit visitor) (first error) {
	for options := (metav1.ListOptions{LabelSelector: q.labels, Limit: 500}); ; {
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

// deleteAll deletes the objects that ours accepts, or all if it is nil, and reports
// their number. It does not wait for finalizers.
func (s sweeper) deleteAll(ctx context.Context, q query, what string, ours func(*unstructured.Unstructured) bool) error {
	deleted := 0
	err := s.each(ctx, q, func(api dynamic.ResourceInterface, o *unstructured.Unstructured) error {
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
func (s sweeper) find(ctx context.Context, q query, match func(*unstructured.Unstructured) bool) (name string, err error) {
	err = s.each(ctx, q, func(_ dynamic.ResourceInterface, o *unstructured.Unstructured) error {
		if name == "" && o.GetDeletionTimestamp() == nil && match(o) {
			name = kube.Entry{Unstructured: o}.String()
		}
		return nil
	})
	return name, err
}
