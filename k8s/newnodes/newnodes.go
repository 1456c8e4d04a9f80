// Package newnodes taints a chained cluster's new Nodes, so that no pod starts there before
// the agent enforces its policies. The agent removes the taint. This package removes it only
// where the agent may not, or where waiting for the agent could last forever.
package newnodes

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"causeway/internal/wait"
	"causeway/k8s"
	"causeway/k8s/boot"
	"causeway/k8s/internal/watch"
	"causeway/k8s/objects"
)

const (
	// AgentBinding names the ClusterRoleBinding that lets agents remove the taint. It is not
	// installed before Kubernetes 1.30, and an upgrade of Kubernetes alone does not add it.
	AgentBinding = "causeway-agent-taint"
	daemonSet    = "causeway-agent"
)

const (
	// A pass follows each change, but pauses for minInterval. Without one, it repeats after
	// idleInterval, which is also the delay after a failure.
	minInterval  = 50 * time.Millisecond
	idleInterval = 5 * time.Second
	passTimeout  = time.Minute
)

// A Tainter runs in each replica of the controller. It needs no election, because each
// write names the version of the Node that it is based on.
type Tainter struct {
	core, apps, rbac rest.Interface
	namespace        string
	log              *slog.Logger

	changed                           chan struct{}
	nodes, pods, daemonSets, bindings *store
	histories                         map[types.UID]*history
	// failures has the last error of each Node, which is logged only once.
	failures map[types.UID]string
}

// New returns a Tainter for the agents of a namespace, without connecting.
func New(cfg *rest.Config, namespace string, log *slog.Logger) (*Tainter, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.QPS = 100
	cfg.Burst = 200 // An autoscaler adds many Nodes at once.
	core, err := k8s.CoreClient(cfg)
	if err != nil {
		return nil, err
	}

	apps, err := groupClient(cfg, appsv1.SchemeGroupVersion, appsv1.AddToScheme)
	if err != nil {
		return nil, err
	}
	rbac, err := groupClient(cfg, rbacv1.SchemeGroupVersion, rbacv1.AddToScheme)
	if err != nil {
		return nil, err
	}

	changed := make(chan struct{}, 1)
	return &Tainter{
		core: core, apps: apps, rbac: rbac, namespace: namespace, log: log, changed: changed,
		nodes: newStore(changed), pods: newStore(changed), daemonSets: newStore(changed), bindings: newStore(changed),
		failures: map[types.UID]string{},
	}, nil
}

func groupClient(cfg *rest.Config, version schema.GroupVersion, addTypes func(*runtime.Scheme) error) (rest.Interface, error) {
	scheme := runtime.NewScheme()
	if err := addTypes(scheme); err != nil {
		return nil, err
	}
	metav1.AddToGroupVersion(scheme, schema.GroupVersion{Version: "v1"})

	cfg = rest.CopyConfig(cfg)
	cfg.APIPath = "/apis"
	cfg.GroupVersion = &version
	cfg.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	return rest.RESTClientFor(cfg)
}

// Run keeps the taints until ctx ends.
func (t *Tainter) Run(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	follow := func(into *store, example any, client rest.Interface, resource, namespace, labels, fields string) {
		from := cache.NewFilteredListWatchFromClient(client, resource, namespace, func(o *metav1.ListOptions) {
			o.LabelSelector = labels
			o.FieldSelector = fields
		})
		watching.Go(func() { watch.Run(ctx, watch.Kind{Name: resource, Example: example, From: from}, into) })
	}
	follow(t.nodes, &corev1.Node{}, t.core, "nodes", "", "", "")
	follow(t.pods, &corev1.Pod{}, t.core, "pods", t.namespace, objects.AgentLabels, "")
	follow(t.daemonSets, &appsv1.DaemonSet{}, t.apps, "daemonsets", t.namespace, "", "metadata.name="+daemonSet)
	follow(t.bindings, &rbacv1.ClusterRoleBinding{}, t.rbac, "clusterrolebindings", "", "", "metadata.name="+AgentBinding)

	for pause := minInterval; wait.Sleep(ctx, pause); {
		select {
		case <-t.changed:
		case <-time.After(idleInterval):
		case <-ctx.Done():
			return
		}

		pause = minInterval
		if t.nodes.listed.Load() && t.pods.listed.Load() && t.daemonSets.listed.Load() && !t.pass(ctx) {
			pause = idleInterval
		}
	}
}

// pass visits every Node, and reports false if all of its writes have failed.
func (t *Tainter) pass(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()

	agents := map[string]agentState{}
	for _, pod := range t.pods.List() {
		node, state := agentOf(pod.(*corev1.Pod))
		agents[node] = max(agents[node], state)
	}
	nodes := t.nodes.List()
	c := cluster{
		agentsUntaint: !t.bindings.listed.Load() || len(t.bindings.List()) > 0,
		anyReady:      slices.ContainsFunc(nodes, func(node any) bool { return isReady(node.(*corev1.Node)) }),
	}
	if sets := t.daemonSets.List(); len(sets) > 0 {
		c.agents = sets[0].(*appsv1.DaemonSet)
	}

	before := t.histories
	t.histories = make(map[types.UID]*history, len(nodes))
	writes := 0
	failures := 0
	for _, item := range nodes {
		node := item.(*corev1.Node)
		h := before[node.UID]
		if h == nil {
			h = &history{}
		}
		t.histories[node.UID] = h

		if todo := h.decide(node, agents[node.Name], c, time.Now()); todo != keep {
			writes++
			if !t.apply(ctx, node, todo) {
				failures++
			}
		}
	}

	maps.DeleteFunc(t.failures, func(uid types.UID, _ string) bool { return t.histories[uid] == nil })
	return writes == 0 || failures < writes
}

// apply changes a Node's taint, and reports false for a failure that no event will resolve.
func (t *Tainter) apply(ctx context.Context, node *corev1.Node, todo action) bool {
	taints := withoutOurs(node)
	var done string
	switch todo {
	case add:
		taints = append(taints, Taint)
		done = "tainted a new node until its agent has started"
	case release:
		done = "removed the startup taint, because the node's agent has started"
	case remove:
		done = "removed the startup taint, because the node has no agent or does not become ready"
	}

	err := boot.SetTaints(ctx, t.core, node, taints)
	switch {
	case err == nil:
		t.histories[node.UID].settled = true
		t.log.Info(done, "node", node.Name)
		return true
	case apierrors.IsConflict(err), apierrors.IsNotFound(err), ctx.Err() != nil:
		return true
	case t.failures[node.UID] != err.Error():
		t.failures[node.UID] = err.Error()
		t.log.Warn("failed to change a node's startup taint; will retry", "node", node.Name, "error", err)
	}
	return false
}

// store is a reflector's store that signals its changes.
type store struct {
	cache.Store
	changed chan struct{}
	listed  atomic.Bool
}

func newStore(changed chan struct{}) *store {
	return &store{Store: cache.NewStore(cache.MetaNamespaceKeyFunc), changed: changed}
}

func (s *store) Add(o any) error { return s.Update(o) }

func (s *store) Update(o any) error {
	defer wait.Notify(s.changed)
	return s.Store.Update(slim(o))
}

func (s *store) Delete(o any) error {
	defer wait.Notify(s.changed)
	return s.Store.Delete(o)
}

func (s *store) Replace(all []any, version string) error {
	defer wait.Notify(s.changed)
	defer s.listed.Store(true)
	for i := range all {
		all[i] = slim(all[i])
	}
	return s.Store.Replace(all, version)
}

// Transformer keeps the unused fields of a streamed list out of memory.
func (s *store) Transformer() cache.TransformFunc {
	return func(o any) (any, error) { return slim(o), nil }
}

// slim copies the fields that decide and agentOf read.
func slim(o any) any {
	meta := func(m *metav1.ObjectMeta) metav1.ObjectMeta {
		return metav1.ObjectMeta{
			Name: m.Name, UID: m.UID, ResourceVersion: m.ResourceVersion, Labels: m.Labels, Namespace: m.Namespace,
			CreationTimestamp: m.CreationTimestamp, DeletionTimestamp: m.DeletionTimestamp,
		}
	}

	switch o := o.(type) {
	case *corev1.Node:
		return &corev1.Node{
			ObjectMeta: meta(&o.ObjectMeta), Spec: corev1.NodeSpec{Taints: o.Spec.Taints},
			Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{readiness(o)}},
		}
	case *corev1.Pod:
		return &corev1.Pod{
			ObjectMeta: meta(&o.ObjectMeta), Spec: corev1.PodSpec{NodeName: o.Spec.NodeName, Affinity: o.Spec.Affinity},
			Status: corev1.PodStatus{
				ContainerStatuses: o.Status.ContainerStatuses, InitContainerStatuses: o.Status.InitContainerStatuses,
			},
		}
	}
	return o
}
