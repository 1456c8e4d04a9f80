package install

import (
	"context"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/internal/routepolicy"
	"causeway/k8s/rollback"
)

// A rollback applies this version's objects with the image of rollback.Target. So
// pod specs pass new settings in environment variables, which that image ignores.

// CheckRollback returns the options to roll back with, even for a Helm release, and
// what the cluster's objects use that version 0.3.0 lacks. It changes nothing.
func (c *Cluster) CheckRollback(ctx context.Context, namespace string) (o *Options, lost rollback.Losses, err error) {
	if o, err = c.Installed(ctx, namespace); errors.Is(err, ErrHelmRelease) {
		o, _, err = c.api.released(ctx, Options{Namespace: namespace, Release: c.api.helmRelease(ctx, namespace)})
	}
	if err != nil {
		return nil, nil, err
	} else if o == nil {
		return nil, nil, fmt.Errorf("%w in the namespace %s of %s", ErrNotInstalled, namespace, c.api.host)
	}
	lost = o.rollbackLosses()
	if err := c.api.checkTrustRollback(ctx, o, &lost); err != nil {
		return nil, nil, err
	}
	store, err := c.api.keeper(namespace).Survey(ctx)
	if err != nil {
		return nil, nil, err
	}
	if layout := store.Existing(); layout != nil {
		lost.CheckEtcd(*layout, o.Members, o.Release != "")
	}
	checker := rollback.Checker{
		Losses: &lost, Chained: o.Mode == ModeChained, Gateway: o.Gateway.Enabled,
		CSIDriver: o.WorkloadIdentity.csiDriver(),
	}
	err = checker.Run(func(r rollback.Resource, each func(rollback.Object)) error { return c.api.scan(ctx, r, each) })
	if o.Release == "" && o.WorkloadIdentity.Enabled {
		o.WorkloadIdentity = o.WorkloadIdentity.withoutVolume()
	}
	return o, lost, err
}

// CheckRollbackCluster runs the preflight checks for the options of CheckRollback with
// another image. For a Helm release, it only checks that etcd keeps its quorum.
func (c *Cluster) CheckRollbackCluster(ctx context.Context, o Options) error {
	if o.Release != "" {
		return c.preflight.checkStoreChange(ctx, o, o)
	}
	if err := o.Check(); err != nil {
		return err
	}
	return c.CheckCluster(ctx, o)
}

// scan lists a resource in pages. One without a CRD has no objects.
func (c *apiClient) scan(ctx context.Context, r rollback.Resource, each func(rollback.Object)) error {
	resource := schema.FromAPIVersionAndKind(r.APIVersion, "").GroupVersion().WithResource(r.Plural)
	for page := (metav1.ListOptions{Limit: 500}); ; {
		list, err := c.dynamic.Resource(resource).List(ctx, page)
		if apierrors.IsNotFound(err) {
			return nil
		} else if err != nil {
			return fmt.Errorf("the API server %s: list %s: %w", c.host, r.Plural, err)
		}
		for _, item := range list.Items {
			each(item.Object)
		}
		if page.Continue = list.GetContinue(); page.Continue == "" {
			return nil
		}
	}
}

// FinishRollback waits for the pods of version 0.3.0, which Install or Helm has
// applied, and removes the APIs and permissions that they do not use. Otherwise
// the API server would accept access controls that nothing enforces.
func (c *Cluster) FinishRollback(ctx context.Context, o Options, report func(Step)) error {
	v := o.values()
	workloads := o.workloadObjects()
	unused := slices.Concat(v.taintObjects(), v.keeperObjects(), []runtime.Object{v.storeHold()})
	if o.Release == "" {
		if err := c.api.apply(ctx, []entry{unscopedPeeringDefinition()}, false, false, report); err != nil {
			return err
		}
	} else {
		var err error
		if workloads, err = c.api.existing(ctx, workloads); err != nil { // The former values decide.
			return err
		}
		if err := c.api.keeper(o.Namespace).ReturnPods(ctx); err != nil {
			return fmt.Errorf("return etcd's pods to their StatefulSet: %w", err)
		}
		// Helm has removed the others, unless it was interrupted. The setup Job's options
		// would be outdated at the next upgrade.
		unused = slices.Concat(unused, v.csiDriverObjects(),
			[]runtime.Object{&corev1.ConfigMap{ObjectMeta: v.meta(OptionsName, "")}})
	}
	if err := c.rollouts.waitForAll(ctx, workloads, report); err != nil {
		return err
	}
	return c.removeUnused(ctx, unused, report)
}

// existing returns the objects that the cluster has.
func (c *apiClient) existing(ctx context.Context, objects []runtime.Object) (found []runtime.Object, err error) {
	all, err := entries(withKinds(objects))
	if err != nil {
		return nil, err
	}
	for i, e := range all {
		if has, err := c.resource(e).Get(ctx, e.GetName(), metav1.GetOptions{}); err == nil {
			if has.GetDeletionTimestamp() == nil {
				found = append(found, objects[i])
			}
		} else if !apierrors.IsNotFound(err) {
			return nil, c.explain(e, err)
		}
	}
	return found, nil
}

// removeUnused deletes objects, and the RoutePolicy CRD if it has none.
func (c *Cluster) removeUnused(ctx context.Context, objects []runtime.Object, report func(Step)) error {
	all, err := entries(withKinds(slices.Concat([]runtime.Object{routePolicyDefinition()}, objects)))
	if err != nil {
		return err
	}
	all = c.keepUsed(ctx, all, ofKind(routepolicy.APIVersion, routepolicy.Kind), func(s Step) {
		s.Text = "it has objects, which nothing enforces"
		report(s)
	})
	for _, e := range slices.Backward(all) { // Roles go before the policies that confine them.
		if err := c.api.delete(ctx, e, report); err != nil {
			return err
		}
	}
	return nil
}

// unscopedPeeringDefinition rejects scopes. Without their fields, the API server would
// prune them for most clients, and the peer would be connected without its scope.
func unscopedPeeringDefinition() entry {
	crd := peeringDefinition().(*unstructured.Unstructured)
	for _, version := range specOf(crd)["versions"].([]any) {
		field, _, _ := unstructured.NestedFieldNoCopy(version.(map[string]any),
			"schema", "openAPIV3Schema", "properties", "spec")
		spec := field.(map[string]any)
		rules, _ := spec["x-kubernetes-validations"].([]any)
		spec["x-kubernetes-validations"] = append(rules, map[string]any{
			// import is a keyword of CEL.
			"rule": "!has(self.export) && !has(self.__import__)", "message": "scopes need Causeway 0.4.0",
		})
	}
	return entry{crd}
}
