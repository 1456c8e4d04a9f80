package install

import (
	"context"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/agent/api"
	"causeway/internal/kinds"
	"causeway/internal/version"
	"causeway/k8s"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/rollback"
	"causeway/policy"
)

// A rollback applies this version's objects with the image of rollback.Target. So
// pod specs pass new settings in environment variables, which that image ignores.

// CheckRollback returns the options to roll back with, even for a Helm release, and
// what the cluster's objects use that the previous version lacks. It changes nothing.
func (c *Cluster) CheckRollback(ctx context.Context, namespace string) (o *Options, lost rollback.Losses, err error) {
	o, err = c.Installed(ctx, namespace)
	if errors.Is(err, ErrHelmRelease) {
		o, _, err = c.api.released(ctx, Options{Namespace: namespace, Release: c.api.helmRelease(ctx, namespace)})
	}
	if err != nil {
		return nil, nil, err
	} else if o == nil {
		return nil, nil, fmt.Errorf("%w in the namespace %s of %s", ErrNotInstalled, namespace, c.api.Host)
	}
	lost = o.rollbackLosses(rollback.Target)
	if err := c.api.addIgnoredFields(ctx, *o, rollback.Target, &lost); err != nil {
		return nil, nil, err
	}

	checker, err := c.rollbackChecker(ctx, o, &lost)
	if err != nil {
		return nil, nil, err
	}
	err = checker.Run()
	return o, lost, err
}

// CheckRollbackPods adds to lost the pods for which a rollback would undo a security
// fix. It takes the options of CheckRollback, and changes nothing.
func (c *Cluster) CheckRollbackPods(ctx context.Context, o *Options, proxied rollback.ProxiedPorts, lost *rollback.Losses) error {
	checker, err := c.rollbackChecker(ctx, o, lost)
	if err != nil {
		return err
	}

	// A failed read only narrows the check to the cluster's own policies.
	services, _ := kube.List[corev1.Service](ctx, c.api, o.Namespace, metav1.ListOptions{})
	shared := slices.ContainsFunc(services, func(s corev1.Service) bool { return k8s.RecordsSharedPolicies(&s) })
	return checker.CheckPods(proxied, shared || o.PolicyMode == string(policy.EnforceAlways))
}

// CheckRollbackProxy adds to lost those of an agent's Services that the previous version
// would not serve. It takes the options of CheckRollback, and changes nothing.
func (c *Cluster) CheckRollbackProxy(ctx context.Context, o *Options, services []api.Service, lost *rollback.Losses) error {
	if o.Mode == ModeChained {
		return nil
	}

	beside, err := c.api.runsKubeProxy(ctx)
	if err != nil {
		return fmt.Errorf("the API server %s: looking for kube-proxy: %w", c.api.Host, err)
	}
	if beside {
		lost.CheckBesideKubeProxy(services)
	}
	return nil
}

func (c *apiClient) runsKubeProxy(ctx context.Context) (bool, error) {
	// kubeadm's DaemonSet has the first label, and static pods usually the second.
	for _, selector := range []string{"k8s-app=kube-proxy", "component=kube-proxy"} {
		pods, err := kube.List[corev1.Pod](ctx, c, metav1.NamespaceSystem, metav1.ListOptions{LabelSelector: selector})
		if err != nil || len(pods) > 0 {
			return len(pods) > 0, err
		}
	}

	nodes, err := kube.List[corev1.Node](ctx, c, "", metav1.ListOptions{})
	return k3sEmbeds(nodes, "kube-proxy"), err
}

func (c *Cluster) rollbackChecker(ctx context.Context, o *Options, lost *rollback.Losses) (rollback.Checker, error) {
	checker := rollback.Checker{
		Target: rollback.Target, Losses: lost, Chained: o.Mode == ModeChained, Gateway: o.Gateway.Enabled,
		List: func(k kinds.Kind, each func(rollback.Object)) error { return c.api.scan(ctx, k, each) },
	}
	if !checker.Chained {
		return checker, nil
	}

	cilium, err := c.detector.findCilium(ctx)
	checker.Cilium = cilium != nil
	return checker, err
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

// scan lists a kind in pages. One without a CRD has no objects.
func (c *apiClient) scan(ctx context.Context, k kinds.Kind, each func(rollback.Object)) error {
	for versions, page := k.Versions, (metav1.ListOptions{Limit: 500}); len(versions) > 0; {
		resource := schema.GroupVersionResource{Group: k.Group, Version: versions[0], Resource: k.Resource}
		list, err := c.Dynamic.Resource(resource).List(ctx, page)
		if apierrors.IsNotFound(err) {
			versions = versions[1:]
			continue
		} else if err != nil {
			return fmt.Errorf("the API server %s: list %s: %w", c.Host, k.Resource, err)
		}
		for _, item := range list.Items {
			each(item.Object)
		}
		page.Continue = list.GetContinue()
		if page.Continue == "" {
			break
		}
	}
	return nil
}

// FinishRollback waits for the pods of the previous version, which Install or Helm has
// applied, and removes the CRDs that they do not use. Otherwise
// the API server would accept access controls that nothing enforces.
func (c *Cluster) FinishRollback(ctx context.Context, o Options, report func(Step)) error {
	workloads, err := c.api.existing(ctx, o.workloadObjects()) // With Helm, the former values decide.
	if err != nil {
		return err
	}
	if err := c.rollouts.waitForAll(ctx, workloads, report); err != nil {
		return err
	}
	for _, k := range kinds.All.Where(func(k kinds.Kind) bool { return k.Owned() && version.After(k.Since, rollback.Target) }) {
		for _, crd := range c.keepUsed(ctx, []kube.Entry{ownedCRD(k)}, kube.OfKind(k.APIVersion(), k.Name), func(s Step) {
			s.Text = "it has objects, which nothing enforces"
			report(s)
		}) {
			if err := c.api.delete(ctx, crd, report); err != nil {
				return err
			}
		}
	}
	return nil
}

// existing returns the objects that the cluster has.
func (c *apiClient) existing(ctx context.Context, objects []runtime.Object) (found []runtime.Object, err error) {
	all, err := kube.Entries(kube.WithKinds(objects))
	if err != nil {
		return nil, err
	}
	for i, e := range all {
		if has, err := c.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{}); err == nil {
			if has.GetDeletionTimestamp() == nil {
				found = append(found, objects[i])
			}
		} else if !apierrors.IsNotFound(err) {
			return nil, c.Explain(e, err)
		}
	}
	return found, nil
}
