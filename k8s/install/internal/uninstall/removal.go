package uninstall

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/kinds"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/csidriver"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sweep"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// Remove deletes an installation in reverse order, waits for each object and reports it.
// Unless purge is set, it keeps what a later installation needs, and the CRDs in use.
func (u Uninstaller) Remove(ctx context.Context, o *options.Options, purge bool, report func(progress.Step)) error {
	if err := csidriver.CheckChange(ctx, u.api, o.WorkloadIdentity.DriverName(), ""); err != nil {
		return err
	}
	all, err := chart.Entries(*o)
	if err != nil {
		return err
	}
	others, err := u.agentNamespaces(ctx)
	if err != nil {
		return err
	}
	others = slices.DeleteFunc(others, func(n string) bool { return n == o.Namespace })
	if len(others) > 0 {
		return fmt.Errorf("the agents in the namespace %s use the same nodes and ClusterRoles: "+
			"uninstall there, or delete the namespace %s yourself", others[0], o.Namespace)
	}
	r := &removal{
		u: u, o: o, purge: purge, report: report, namespace: all[0], options: all[1], objects: all[2:],
		sweep: sweep.New(u.api, report),
		nodes: &nodeCleaner{api: u.api, rollouts: u.rollouts, o: *o, report: report},
	}
	slices.Reverse(r.objects)
	defer r.nodes.releasePods(ctx)()
	for _, step := range []func(context.Context) error{
		// A node whose agent never started has the taint, and may fail to be cleaned too.
		r.prepare, r.stopWriters, r.nodes.removeTaints, r.sweep.RemoveMirrors, r.cleanNodes, r.sweep.ResetStatuses,
		r.removeRetained,
	} {
		if err := step(ctx); err != nil {
			return fmt.Errorf("%w; repeat the uninstall to finish it", err)
		}
	}
	return nil
}

// A removal is one run of [Uninstaller.Remove]. The cluster works after each step, and
// the next run can repeat them all, because the options are deleted last.
type removal struct {
	u      Uninstaller
	o      *options.Options
	purge  bool
	report func(progress.Step)
	sweep  sweep.Sweeper
	nodes  *nodeCleaner

	namespace, options kube.Entry
	// objects are the others that remain to be deleted, in that order.
	objects []kube.Entry
	// restore is whether the nodes are to be cleaned.
	restore bool
}

// prepare does what needs etcd and the agents.
func (r *removal) prepare(ctx context.Context) error {
	if !r.purge {
		for _, k := range kinds.All.Where(kinds.Kind.Owned) {
			r.objects = r.u.KeepUsed(ctx, r.objects, kube.OfKind(k.APIVersion(), k.Name), r.report)
		}
	}
	namespace, err := kube.Find[corev1.Namespace](ctx, r.u.api, "", r.o.Namespace)
	if namespace == nil || namespace.DeletionTimestamp != nil { // It admits no pod.
		return err
	}
	if r.restore, err = r.u.needsNodeRestore(ctx, &r.nodes.o); err != nil {
		return err
	}
	if r.o.HasRoutes() {
		if err := r.u.uninstallController(ctx, r.nodes.o, r.report); err != nil {
			return err
		}
	}
	agents, err := kube.Find[appsv1.DaemonSet](ctx, r.u.api, r.o.Namespace, naming.Agent)
	if agents == nil || !r.restore {
		return err
	}
	// Without agents, no pod can start while nodes still call the plugin. The
	// datapath must stay until kube-proxy has no mirrored EndpointSlices.
	if err = r.nodes.start(ctx, chart.UndoPlan{OnlyCNI: true}); err == nil {
		_, _, err = r.nodes.await(ctx, 1)
	}
	return err
}

// stopWriters stops the agents and the controller. It revokes their permissions too,
// since a pod on an unresponsive node may still run.
func (r *removal) stopWriters(ctx context.Context) error {
	// A repeated uninstall runs the cleanup Job if the RoleBinding still exists.
	for _, kind := range []string{"DaemonSet", "Deployment", "RoleBinding", "ClusterRoleBinding"} {
		if err := r.delete(ctx, func(e kube.Entry) bool {
			return e.GetKind() == kind &&
				(strings.HasPrefix(e.GetName(), naming.Agent) || strings.HasPrefix(e.GetName(), naming.Controller))
		}); err != nil {
			return err
		}
	}
	return nil
}

// cleanNodes removes the datapath, and meanwhile the remaining objects.
func (r *removal) cleanNodes(ctx context.Context) error {
	// The cleaner's pods may need the quota.
	unneeded := func(e kube.Entry) bool { return e.GetKind() != "ResourceQuota" }

	// They also delete etcd's data, which a running member would write again.
	if r.purge && len(r.o.Etcd.Nodes) > 0 {
		if err := r.delete(ctx, unneeded); err != nil {
			return err
		}
	}

	if r.restore {
		if err := r.nodes.start(ctx, chart.UndoPlan{Purge: r.purge}); err != nil {
			return err
		}
	}
	if err := r.delete(ctx, unneeded); err != nil {
		return err
	}

	r.u.MarkPeeringsUninstalled(ctx, r.report)
	if r.restore {
		if err := r.nodes.finish(ctx); err != nil {
			return err
		}
	}
	return r.delete(ctx, func(kube.Entry) bool { return true })
}

func (r *removal) delete(ctx context.Context, match func(kube.Entry) bool) error {
	for _, e := range r.objects {
		if !match(e) {
			continue
		}
		if err := deleteOwn(ctx, r.u.api, e, r.report); err != nil {
			return err
		}
	}
	r.objects = slices.DeleteFunc(r.objects, match)
	return nil
}

// removeRetained deletes or lists what only a purge deletes.
func (r *removal) removeRetained(ctx context.Context) (err error) {
	if r.objects, err = r.u.retainedObjects(ctx, r.o); err != nil {
		return err
	}
	if err := r.u.crds.RemoveDefinitions(ctx, r.purge, r.report); err != nil {
		return err
	}
	if !r.purge {
		for _, e := range append(r.objects, r.options, r.namespace) {
			r.report(progress.Step{Object: e.String(), Did: progress.Left, Text: "--purge deletes it"})
		}
		return nil
	}
	if err := r.delete(ctx, func(kube.Entry) bool { return true }); err != nil {
		return err
	}
	if err := r.sweep.PurgeStrays(ctx, r.o.Namespace); err != nil {
		return err
	}
	return r.removeNamespace(ctx)
}

// removeNamespace deletes the namespace or, if it is the user's, the options.
func (r *removal) removeNamespace(ctx context.Context) error {
	namespace, err := kube.Find[corev1.Namespace](ctx, r.u.api, "", r.o.Namespace)
	if namespace == nil {
		return err
	}
	why, err := r.sweep.WhyShared(ctx, namespace)
	if err != nil {
		return err
	}
	last := r.namespace
	kept := ""
	if why != "" {
		r.report(progress.Step{Object: r.namespace.String(), Did: progress.Left, Text: why})
		last = r.options
		kept = namespace.Name
	}
	err = r.sweep.PurgeEvents(ctx, kept, r.nodes.complete)
	if err == nil && kept != "" {
		err = r.sweep.ReleaseNamespace(ctx, kept)
	}
	switch {
	case err != nil || namespace.DeletionTimestamp != nil:
	case r.o.Mode == options.ModeCNI && !r.nodes.complete:
		r.report(progress.Step{
			Object: "annotation " + naming.AnnotationPurged + " of Namespace " + metav1.NamespaceSystem, Did: progress.Left,
			Text: "it tells a later install that the running pods have Causeway's network",
		})
		err = r.u.markPurged(ctx)
	default:
		err = r.sweep.ReleaseNamespace(ctx, metav1.NamespaceSystem)
	}
	if err != nil {
		return err
	}
	return r.u.api.Delete(ctx, last, r.report)
}

// retainedObjects returns the objects that outlive an installation, other than
// the options and the namespace.
func (u Uninstaller) retainedObjects(ctx context.Context, o *options.Options) (out []kube.Entry, err error) {
	store, err := etcdstore.Keeper(u.api, o.Namespace).Survey(ctx)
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
		objects = append(objects, &corev1.ConfigMap{ObjectMeta: naming.ObjectMeta(o.Namespace, etcdkeeper.StateName, naming.StoreComponent)})
	}
	objects = append(objects, &corev1.Secret{ObjectMeta: naming.ObjectMeta(o.Namespace, naming.Authority, "")})
	for _, object := range objects {
		kube.SetKind(object)
	}
	return kube.Entries(objects)
}

// deleteOwn deletes one of the chart's objects, unless it is a CSIDriver of other software.
func deleteOwn(ctx context.Context, api *kube.Client, e kube.Entry, report func(progress.Step)) error {
	if e.GetKind() == csidriver.Kind {
		if ours, _, err := csidriver.Owner(ctx, api, e.GetName()); err != nil || !ours {
			return err
		}
	}
	return api.Delete(ctx, e, report)
}

// markPurged sets naming.AnnotationPurged for a later installation.
func (u Uninstaller) markPurged(ctx context.Context) error {
	system := &corev1.Namespace{
		Name:        metav1.NamespaceSystem,
		Annotations: map[string]string{naming.AnnotationPurged: time.Now().UTC().Format(time.RFC3339)}}
	e, err := kube.AsEntry(system)
	if err != nil {
		return err
	}
	kube.RemoveEmptyFields(e.Object)
	if _, err := u.api.Resource(e).Apply(ctx, e.GetName(), e.Unstructured, kube.ApplyOptions(true, false)); err != nil {
		return u.api.Explain(e, err)
	}
	return nil
}
