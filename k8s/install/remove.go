package install

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/kinds"
	"causeway/k8s/etcdkeeper"
)

// Uninstall deletes an installation in reverse order, waits for each object and
// reports it. Unless purge is set, it keeps the etcd volumes, CA, options and
// namespace, so that peers recognize a later installation, and the CRDs in use.
func (c *Cluster) Uninstall(ctx context.Context, namespace string, purge bool, report func(Step)) error {
	o, err := c.Installed(ctx, namespace)
	if err != nil {
		return err
	}
	return c.Remove(ctx, o, purge, report)
}

// Remove is Uninstall with the installation's options, in which the caller may
// have replaced an image that does not run.
func (c *Cluster) Remove(ctx context.Context, o *Options, purge bool, report func(Step)) error {
	if err := c.api.checkDriverChange(ctx, o.WorkloadIdentity.csiDriver(), ""); err != nil {
		return err
	}
	objects, err := Objects(*o)
	if err != nil {
		return err
	}
	all, err := entries(objects)
	if err != nil {
		return err
	}
	keep, remove := all[:2], all[2:]
	slices.Reverse(remove)
	if !purge {
		for _, k := range kinds.All.Where(kinds.Kind.Owned) {
			remove = c.keepUsed(ctx, remove, ofKind(k.APIVersion(), k.Name), report)
		}
	}
	v := o.values()
	back, err := c.needsNodeRestore(ctx, &v, report)
	if err != nil {
		return err
	}
	others, err := c.agentNamespaces(ctx)
	if err != nil {
		return err
	}
	if others = slices.DeleteFunc(others, func(n string) bool { return n == o.Namespace }); len(others) > 0 {
		return fmt.Errorf("the agents in the namespace %s use the same nodes and ClusterRoles: "+
			"uninstall there, or delete the namespace %s yourself", others[0], o.Namespace)
	}
	cleaner := &nodeCleaner{api: c.api, rollouts: c.rollouts, v: v, report: report}
	defer cleaner.releasePods(ctx)()
	if o.hasRoutes() { // while etcd and the agents still run
		if err := c.uninstallController(ctx, v, report); err != nil {
			return err
		}
	}
	if back {
		// Do this first. Without agents, no pod can start while nodes still
		// call the plugin.
		if err = cleaner.start(ctx, purge && v.onNodes); err == nil {
			_, _, err = cleaner.await(ctx, 1)
		}
		if err != nil {
			return fmt.Errorf("%w; repeat the uninstall before you install again", err)
		}
	}
	for _, e := range remove {
		if err := c.api.delete(ctx, e, report); err != nil {
			return err
		}
	}
	c.markPeeringsUninstalled(ctx, report)
	if back {
		if err := cleaner.finish(ctx); err != nil {
			return err
		}
	}
	if err := cleaner.removeTaints(ctx); err != nil {
		return err
	}
	retained, err := c.retainedObjects(ctx, o)
	if err != nil {
		return err
	}
	if err := c.crds.removeDefinitions(ctx, purge, report); err != nil {
		return err
	}
	if purge && o.Mode == ModeCNI {
		if err := c.markPurged(ctx); err != nil {
			return err
		}
	}
	slices.Reverse(keep) // the namespace last
	for _, e := range slices.Concat(retained, keep) {
		if !purge {
			report(Step{Object: e.String(), Did: Left, Text: "--purge deletes it"})
			continue
		}
		if err := c.api.delete(ctx, e, report); err != nil {
			return err
		}
	}
	return nil
}

// retainedObjects returns the objects that outlive an installation, other than
// the options and the namespace.
func (c *Cluster) retainedObjects(ctx context.Context, o *Options) (out []entry, err error) {
	v := o.values()
	store, err := c.api.keeper(v.namespace).Survey(ctx)
	if err != nil {
		return nil, err
	}
	var objects []runtime.Object
	for _, claim := range store.Claims {
		if claim != nil {
			objects = append(objects, claim)
		}
	}
	for _, volume := range slices.Concat(store.Volumes[:]...) { // after their claims, which block their deletion
		if etcdkeeper.OnNode(volume) {
			objects = append(objects, volume)
		}
	}
	if store.Record != nil {
		objects = append(objects, &corev1.ConfigMap{ObjectMeta: v.meta(etcdkeeper.StateName, storeComponent)})
	}
	objects = append(objects, &corev1.Secret{ObjectMeta: v.meta(AuthorityName, "")})
	for _, object := range objects {
		setKind(object)
	}
	return entries(objects)
}

// delete deletes an object and its dependents, and waits until it is gone.
func (c *apiClient) delete(ctx context.Context, e entry, report func(Step)) error {
	if e.GetKind() == csiDriverKind {
		if ours, _, err := c.driverOwner(ctx, e.GetName()); err != nil || !ours {
			return err
		}
	}
	how := metav1.DeletePropagationBackground
	if slices.Contains([]string{"DaemonSet", "StatefulSet", "Deployment", "Job"}, e.GetKind()) {
		how = metav1.DeletePropagationForeground // wait for its pods too
	}
	err := c.resource(e).Delete(ctx, e.GetName(), metav1.DeleteOptions{PropagationPolicy: &how})
	switch {
	case apierrors.IsNotFound(err):
		return nil
	case err != nil:
		return c.explain(e, err)
	}
	if err := c.watch(ctx, e, func(object *unstructured.Unstructured) (bool, error) {
		return object == nil, nil
	}); err != nil {
		return err
	}
	report(Step{Object: e.String(), Did: Deleted})
	return nil
}
