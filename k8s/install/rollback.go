package install

import (
	"context"
	"errors"
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/internal/rollback"
	"causeway/internal/routepolicy"
)

// A rollback applies this version's objects with the image of rollback.Target. So
// pod specs pass new settings in environment variables, which that image ignores.

// CheckRollback returns the installed options, even of a Helm release, and what
// the cluster's objects use that version 0.3.0 lacks. It changes nothing.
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
	if o.Release != "" { // Helm has removed the rest, but does not wait for the last agents.
		if err := c.rollouts.waitForAll(ctx, []runtime.Object{v.store(), v.agent()}, report); err != nil {
			return err
		}
		return c.removeUnused(ctx, nil, report)
	}
	if err := c.rollouts.waitForAll(ctx, o.workloadObjects(), report); err != nil {
		return err
	}
	if err := c.api.apply(ctx, []entry{unscopedPeeringDefinition()}, false, false, report); err != nil {
		return err
	}
	unused := slices.Concat(v.taintObjects(), v.keeperObjects(), v.csiDriverObjects(), []runtime.Object{v.storeHold()})
	return c.removeUnused(ctx, unused, report)
}

// removeUnused deletes objects, and the RoutePolicy CRD if it has none.
func (c *Cluster) removeUnused(ctx context.Context, objects []runtime.Object, report func(Step)) error {
	all, err := entries(withKinds(append(objects, routePolicyDefinition())))
	if err != nil {
		return err
	}
	all = c.keepUsed(ctx, all, ofKind(routepolicy.APIVersion, routepolicy.Kind), func(Step) {})
	for _, e := range slices.Backward(all) { // Roles go before the policies that confine them.
		if err := c.api.delete(ctx, e, report); err != nil {
			return err
		}
	}
	return nil
}

func unscopedPeeringDefinition() entry {
	crd := peeringDefinition().(*unstructured.Unstructured)
	for _, version := range specOf(crd)["versions"].([]any) {
		for _, field := range []string{"export", "import"} {
			unstructured.RemoveNestedField(version.(map[string]any),
				"schema", "openAPIV3Schema", "properties", "spec", "properties", field)
		}
	}
	return entry{crd}
}
