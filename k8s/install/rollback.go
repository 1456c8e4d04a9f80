package install

import (
	"context"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/gateway"
	"causeway/internal/kinds"
	"causeway/internal/version"
	"causeway/k8s/rollback"
)

// A rollback applies this version's objects with the image of rollback.Target. So
// pod specs pass new settings in environment variables, which that image ignores.

// CheckRollback returns the options to roll back with, even for a Helm release, and
// what the cluster's objects use that the previous version lacks. It changes nothing.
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
	checker := rollback.Checker{
		Target: rollback.Target, Losses: &lost, Chained: o.Mode == ModeChained, Gateway: o.Gateway.Enabled,
		List: func(k kinds.Kind, each func(rollback.Object)) error { return c.api.scan(ctx, k, each) },
	}
	var cilium *ciliumAgents
	if checker.Chained {
		if cilium, err = c.detector.findCilium(ctx); err != nil {
			return nil, nil, err
		}
		checker.Cilium = cilium != nil
	}
	if o.Standby {
		lost.Add(rollback.Loss{
			Feature: "a migration from ClusterMesh", Effect: "Causeway would take over all traffic at once",
			Fix: "complete the migration, or undo it and uninstall", Fatal: true,
		}, "all nodes")
	}
	o.addPolicyModeLoss(&lost, cilium)
	if o.WorkloadIdentity.csiDriver() != "" {
		pods, err := listObjects[corev1.Pod](ctx, c.api, metav1.NamespaceAll, metav1.ListOptions{})
		if err != nil {
			return nil, nil, fmt.Errorf("the API server %s: list pods: %w", c.api.host, err)
		}
		o.WorkloadIdentity.addVolumeLosses(&lost, pods)
	}
	if o.Gateway.Enabled {
		restricted, err := c.api.restrictions(ctx, *o)
		if err != nil {
			return nil, nil, err
		}
		addSharingLosses(&lost, restricted)
	}
	if err := c.api.addClustersetLosses(ctx, &lost, o); err != nil {
		return nil, nil, err
	}
	err = checker.Run()
	return o, lost, err
}

// addSharingLosses reports the access controls that would no longer apply to peers.
func addSharingLosses(lost *rollback.Losses, all []gateway.Restriction) {
	for _, r := range all {
		if r.Shared {
			lost.Add(rollback.Loss{
				Feature: "access controls for other clusters",
				Effect:  "peers without the same controls would use these backends unchecked",
				Fix:     "stop sharing the Services, or apply the controls in all peers and pass --force",
			}, fmt.Sprintf("Service %s port %s", r.Service, r.Port))
		}
	}
}

// addVolumeLosses reports the pods whose SVID files would change under them.
func (w WorkloadIdentity) addVolumeLosses(lost *rollback.Losses, pods []corev1.Pod) {
	for i, p := range pods {
		for _, name := range podsWithDriver(pods[i:i+1], w.csiDriver()) {
			if c := p.Spec.SecurityContext; c != nil && c.FSGroup != nil {
				lost.Add(rollback.Loss{
					Feature: "fsGroup for the SVID volume",
					Effect:  "the key gets mode 0644, which PostgreSQL and libpq reject",
					Fix:     "give such programs a private copy of the key, and pass --force",
				}, "Pod "+name)
			}
			if w.DNSDomain != "" && p.Spec.Subdomain != "" {
				lost.Add(w.lostNames(), "Pod "+name)
			}
		}
	}
}

func (w WorkloadIdentity) lostNames() rollback.Loss {
	return rollback.Loss{
		Feature: "pod and clusterset.local names in SVIDs",
		Effect:  "clients that verify those names reject the pod",
		Fix:     "have them verify SERVICE.NAMESPACE.svc." + w.DNSDomain + ", and pass --force",
	}
}

// addClustersetLosses reports the uses of clusterset.local in SVIDs and PTR records.
func (c *apiClient) addClustersetLosses(ctx context.Context, lost *rollback.Losses, o *Options) error {
	if w := o.WorkloadIdentity; w.DNSDomain != "" {
		add := func(export rollback.Object) { lost.Add(w.lostNames(), export.String()) }
		if err := c.scan(ctx, kinds.Named("ServiceExport"), add); err != nil {
			return err
		}
	}
	if !o.ClustersetDNS.Enabled {
		return nil
	}
	configs, err := listObjects[corev1.ConfigMap](ctx, c, metav1.NamespaceSystem, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: looking for CoreDNS's configuration: %w", c.host, err)
	}
	for _, config := range configs {
		if strings.Contains(fmt.Sprint(config.Data), "view clusterset") { // as in docs/use/mcs.md
			lost.Add(rollback.Loss{
				Feature: "reverse lookups in clusterset.local",
				Effect:  "servers that verify a client's name, such as etcd, would reject it",
				Fix:     "turn that verification off, and remove the block from the Corefile",
			}, "ConfigMap "+config.Namespace+"/"+config.Name)
		}
	}
	return nil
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
		list, err := c.dynamic.Resource(resource).List(ctx, page)
		if apierrors.IsNotFound(err) {
			versions = versions[1:]
			continue
		} else if err != nil {
			return fmt.Errorf("the API server %s: list %s: %w", c.host, k.Resource, err)
		}
		for _, item := range list.Items {
			each(item.Object)
		}
		if page.Continue = list.GetContinue(); page.Continue == "" {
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
		for _, crd := range c.keepUsed(ctx, []entry{ownedCRD(k)}, ofKind(k.APIVersion(), k.Name), func(s Step) {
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
