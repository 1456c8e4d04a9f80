package watch

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"causeway/internal/cilium"
	"causeway/internal/wait"
	"causeway/k8s"
	"causeway/k8s/internal/watch"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

// Source syncs the local cluster's Services and EndpointSlices into the service
// and backend tables, and tracks the labels of this node's pods. Rows are
// retained during an API server outage, and missed deletions are applied
// afterwards.
//
// Each kind has a client-go reflector, which lists, watches and relists when the watch
// expires. Objects are not cached: Source keeps only the rows and enough metadata to find
// each object's rows. An informer cache would add about 6 MB per 10,000 endpoints.
type Source struct {
	cfg    k8s.Config
	server string
	rest   *rest.Config
	core   rest.Interface
	slices rest.Interface
	// wireSlices is like slices, but decodes into wireSlice.
	wireSlices rest.Interface
	// custom reads the kinds that have no Go type here.
	custom dynamic.Interface
	// mcs (for MCS-API types and writes) and leaderClient (for Services) are the
	// leader agent's clients.
	mcs, leaderClient rest.Interface
	api               connectionMonitor
	events            *recorder
	policies          *Policies  // nil unless policies are watched
	redirects         *redirects // nil unless local redirects are watched
	names             nodeNames

	synced chan struct{}

	mu             sync.Mutex
	services       *services
	endpointSlices *endpointSlices
	pods           *pods
	// node reports whether this agent's Node exists, once nodesListed is set.
	// ownNode is its state, and onNode receives the changes.
	node, nodesListed bool
	ownNode           OwnNode
	onNode            func(OwnNode)
	// activeMulticluster is Multicluster's state, or nil unless it runs on this
	// agent.
	activeMulticluster *multicluster
	// activeMirror is the same for Mirror.
	activeMirror *mirror
	// initialLists holds the initial lists until all kinds have been listed.
	initialLists map[string]func(statedb.WriteTxn) error
	// batch holds the changes for the next transaction. batchScheduled means
	// that one is scheduled.
	batch          []func(statedb.WriteTxn) error
	batchScheduled bool
	txnLimiter     *rate.Limiter // limits transactions
}

// A watch delivers changes one by one, but their consumers, on this node and
// all others, process them in batches. Limiting transactions to changeRate per
// second, with bursts of changeBurst, bounds the cost of heavy churn without
// delaying an isolated change. Under churn, a change waits for at most 10 ms.
const (
	changeRate  = 100
	changeBurst = 20
)

func newSource(cfg k8s.Config) *Source {
	s := &Source{
		cfg: cfg, api: connectionMonitor{timing: defaultProbeTiming}, synced: make(chan struct{}),
		initialLists: map[string]func(statedb.WriteTxn) error{}, txnLimiter: rate.NewLimiter(changeRate, changeBurst),
	}
	s.services = &services{
		Source: s, known: map[lb.Name]types.UID{}, labels: map[lb.Name]map[string]string{},
		placeholders: map[lb.Name]bool{}, preserving: map[lb.Name]struct{}{},
		envoy: envoyRedirects{byService: map[lb.Name][]envoyRedirect{}},
	}
	s.endpointSlices = &endpointSlices{
		Source: s, known: map[types.NamespacedName]knownSlice{}, interner: newInterner(&s.names),
		replicas: map[lb.Name]replicaCounts{},
	}
	s.pods = newPods(s)
	s.events = newRecorder(s)
	return s
}

// Synced returns a channel that is closed once the initial Services and
// EndpointSlices have been written to the tables, in a single transaction. From
// then on, anything absent from the tables is stale.
func (s *Source) Synced() <-chan struct{} { return s.synced }

// Run watches the API server until ctx is done. It never fails; Status reports
// errors.
func (s *Source) Run(ctx context.Context) error {
	ctx = s.withDebugLogging(ctx)
	tasks, ctx := errgroup.WithContext(ctx)
	serviceOf := fmt.Sprintf("%s,%s notin (%s,%s,%s,%s,%s)", discoveryv1.LabelServiceName, discoveryv1.LabelManagedBy,
		k8s.ManagedBy, k8s.ExportedBy, ManagedByGateway, cilium.MirrorManager, cilium.ExportManager)
	follow(ctx, tasks, s, s.core, kind[*corev1.Service]{
		name: "services", slim: slimService, all: s.services.all, put: s.services.put,
		drop: s.services.drop, tables: true,
	})
	follow(ctx, tasks, s, s.wireSlices, kind[*wireSlice]{
		name: "endpointslices", labels: serviceOf, slim: func(s *wireSlice) { slimMeta(&s.ObjectMeta) },
		all: s.endpointSlices.all, put: s.endpointSlices.put, drop: s.endpointSlices.drop, tables: true,
	})
	follow(ctx, tasks, s, s.core, kind[*corev1.Pod]{
		name: "pods", fields: fields.OneTermEqualSelector("spec.nodeName", s.cfg.Node), slim: slimPod,
		all: s.pods.all, put: s.pods.put, drop: s.pods.drop,
	})
	follow(ctx, tasks, s, s.core, kind[*corev1.Node]{
		name: "nodes", fields: fields.OneTermEqualSelector(metav1.ObjectNameField, s.cfg.Node), slim: slimNode,
		all: func(txn statedb.WriteTxn, nodes []*corev1.Node) error {
			s.nodesListed = true
			return s.putNode(txn, append(nodes, nil)[0])
		},
		put:    s.putNode,
		drop:   func(txn statedb.WriteTxn, _ *corev1.Node) error { return s.putNode(txn, nil) },
		tables: true, // The zone affects how rows are interpreted.
	})
	if s.cfg.Cilium {
		for _, resource := range envoyResources {
			s.services.followEnvoyConfigs(ctx, tasks, resource)
		}
	}
	if s.redirects != nil {
		s.redirects.run(ctx, tasks)
	}
	if s.policies != nil {
		s.policies.run(ctx, tasks)
	}
	tasks.Go(func() error { return s.api.watch(ctx, s.core, s.cfg.Log) })
	tasks.Go(func() error { return s.events.run(ctx) })
	return tasks.Wait()
}

// putNode applies this agent's Node, which is nil if it does not exist.
func (s *Source) putNode(txn statedb.WriteTxn, node *corev1.Node) error {
	s.updateOwnNode(node)
	if node == nil {
		return nil
	}

	if s.policies != nil && s.policies.cilium != nil {
		s.policies.cilium.setNodeLabels(node.Labels)
	}
	return s.services.setNodeLabels(txn, node.Labels)
}

// object is a pointer to an API type.
type object interface {
	runtime.Object
	metav1.Object
}

// kind describes a watched resource and its handlers. all, put and drop are
// called with Source.mu held.
type kind[T object] struct {
	name   string // as in URLs
	fields fields.Selector
	labels string
	// crd names the CRD of a custom resource, which may not be installed.
	crd string
	// slim strips unused fields.
	slim func(T)
	// all replaces the previous state with a complete list.
	all  func(statedb.WriteTxn, []T) error
	put  func(statedb.WriteTxn, T) error
	drop func(statedb.WriteTxn, T) error
	// requested, if set, gets the outcome of each request, with Source.mu held.
	requested func(error)
	// tables means that the kind writes rows or affects their meaning.
	tables bool
}

// noteRequests returns a function that records the outcome of each request.
func (k kind[T]) noteRequests(s *Source) func(error) {
	return func(err error) {
		s.api.noteKind(k.name, err)
		if k.requested != nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			k.requested(err)
		}
	}
}

// follow starts watching a kind.
func follow[T object](ctx context.Context, tasks *errgroup.Group, s *Source, client rest.Interface, k kind[T]) {
	var example T
	var selected string
	if k.fields != nil {
		selected = k.fields.String()
	}
	note := k.noteRequests(s)
	tasks.Go(func() error {
		watch.Run(ctx, watch.Kind{
			Name: k.name, Example: example, From: watch.From(client, k.name, k.labels, selected),
			CRD: k.crd, CRDClient: s.core, Listed: note, Watched: note,
		}, &store[T]{s: s, kind: k, ctx: ctx})
		return nil
	})
}

// followOptional starts watching a custom resource, which has no objects while its CRD is absent.
func (s *Source) followOptional(
	ctx context.Context, tasks *errgroup.Group, resource schema.GroupVersionResource, k kind[*unstructured.Unstructured],
) {
	k.name = resource.Resource
	client := s.custom.Resource(resource)
	from := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			return client.List(ctx, o)
		},
		WatchFuncWithContext: client.Watch,
	}

	note := k.noteRequests(s)
	tasks.Go(func() error {
		watch.Run(ctx, watch.Kind{
			Name: k.name, Example: &unstructured.Unstructured{}, From: from, EmptyIfAbsent: true,
			CRD: resource.GroupResource().String(), CRDClient: s.core, Listed: note, Watched: note,
		}, &store[*unstructured.Unstructured]{s: s, kind: k, ctx: ctx})
		return nil
	})
}

// store is a reflector's store.
type store[T object] struct {
	s    *Source
	kind kind[T]
	ctx  context.Context // Run's context, for waiting on other kinds
}

func (st *store[T]) Add(o any) error    { return st.applyOne(o, st.kind.put) }
func (st *store[T]) Update(o any) error { return st.applyOne(o, st.kind.put) }
func (st *store[T]) Delete(o any) error { return st.applyOne(o, st.kind.drop) }
func (st *store[T]) Resync() error      { return nil }

// Transformer strips unused fields from objects while a list is being read.
func (st *store[T]) Transformer() cache.TransformFunc {
	return func(o any) (any, error) {
		if object, ok := o.(T); ok {
			st.kind.slim(object)
		}
		return o, nil
	}
}

// applyOne applies one change.
func (st *store[T]) applyOne(o any, f func(statedb.WriteTxn, T) error) error {
	object, ok := o.(T)
	if !ok {
		return fmt.Errorf("%s: got a %T", st.kind.name, o)
	}
	st.s.mu.Lock()
	defer st.s.mu.Unlock()
	if !st.kind.tables {
		return f(nil, object)
	}
	return st.s.change(st.ctx, func(txn statedb.WriteTxn) error { return f(txn, object) })
}

// Replace applies a whole list.
func (st *store[T]) Replace(list []any, _ string) error {
	objects := make([]T, 0, len(list))
	for _, o := range list {
		object, ok := o.(T)
		if !ok {
			return fmt.Errorf("%s: got a %T", st.kind.name, o)
		}
		objects = append(objects, object)
	}
	all := func(txn statedb.WriteTxn) error { return st.kind.all(txn, objects) }
	if !st.kind.tables {
		st.s.mu.Lock()
		defer st.s.mu.Unlock()
		return all(nil)
	}
	return st.s.replace(st.ctx, st.kind.name, all)
}

// replace applies the list of a table kind. The initial lists are held back
// until all table kinds have one, so that readers never see services without
// their backends.
func (s *Source) replace(ctx context.Context, name string, all func(statedb.WriteTxn) error) error {
	s.mu.Lock()
	if wait.IsClosed(s.synced) {
		defer s.mu.Unlock()
		return errors.Join(s.applyBatch(), s.transact(all)) // The batched changes predate the list.
	}
	s.initialLists[name] = all
	if len(s.initialLists) < s.tableKinds() {
		s.mu.Unlock()
		select {
		case <-s.synced:
		case <-ctx.Done():
		}
		return nil
	}
	defer s.mu.Unlock()
	err := s.transact(func(txn statedb.WriteTxn) error {
		for _, f := range s.initialLists {
			if err := f(txn); err != nil {
				return err
			}
		}
		return nil
	})
	s.initialLists = nil
	if err == nil {
		close(s.synced)
	}
	return err
}

// tableKinds returns the number of kinds that set kind.tables.
func (s *Source) tableKinds() int {
	const builtIn = 3
	if s.cfg.Cilium {
		return builtIn + len(envoyResources)
	}
	return builtIn
}

// change applies f immediately if the rate limit allows, and otherwise in the
// next batch. s.mu must be held.
func (s *Source) change(ctx context.Context, f func(statedb.WriteTxn) error) error {
	s.batch = append(s.batch, f)
	if s.batchScheduled {
		return nil
	}
	wait := s.txnLimiter.Reserve().Delay()
	if wait == 0 {
		return s.applyBatch()
	}
	s.batchScheduled = true
	time.AfterFunc(wait, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.batchScheduled = false
		if ctx.Err() == nil {
			_ = s.applyBatch() // it logs errors
		}
	})
	return nil
}

// applyBatch applies the batched changes in order. One failure does not
// block the others. s.mu must be held.
func (s *Source) applyBatch() error {
	changes := s.batch
	s.batch = nil
	if len(changes) == 0 {
		return nil
	}
	var errs []error
	txn := s.cfg.Tables.DB.WriteTxn(s.cfg.Tables.Services, s.cfg.Tables.Backends, s.cfg.Tables.Stale)
	for _, f := range changes {
		errs = append(errs, f(txn))
	}
	txn.Commit()
	err := errors.Join(errs...)
	if err != nil {
		s.cfg.Log.Error("failed to apply a Kubernetes change to the tables", "error", err)
	}
	return err
}

// transact runs f in a transaction of the tables.
func (s *Source) transact(f func(statedb.WriteTxn) error) error {
	t := s.cfg.Tables
	txn := t.DB.WriteTxn(t.Services, t.Backends, t.Stale)
	defer txn.Abort()
	if err := f(txn); err != nil {
		s.cfg.Log.Error("failed to sync the tables with Kubernetes", "error", err)
		return err
	}
	txn.Commit()
	return nil
}

// The slim functions strip unused fields.

func slimMeta(m *metav1.ObjectMeta) {
	*m = metav1.ObjectMeta{
		Namespace: m.Namespace, Name: m.Name, UID: m.UID, ResourceVersion: m.ResourceVersion, Labels: m.Labels,
	}
}

func slimService(s *corev1.Service) {
	annotations := servicerow.OurAnnotations(s.Annotations)
	if annotations[lb.AnnotationImport] != "" {
		annotations[annotationIstioExport] = s.Annotations[annotationIstioExport]
	}
	if pool := metalLBPool(s); pool != "" && annotations != nil {
		annotations[annotationMetalLBPool] = pool
	}
	annotations = keepBalancerAnnotations(s.Annotations, annotations)
	slimMeta(&s.ObjectMeta)
	s.Annotations = annotations
	s.Spec.Selector = nil
	s.Status.Conditions = nil
}

func slimPod(p *corev1.Pod) {
	deleted := p.DeletionTimestamp
	owner := metav1.GetControllerOf(p)
	annotations := sidecarAnnotations(p)
	serving := isServing(p)
	staticUID := p.Annotations[corev1.MirrorPodAnnotationKey]
	slimMeta(&p.ObjectMeta)
	p.Annotations = annotations
	if staticUID != "" {
		metav1.SetMetaDataAnnotation(&p.ObjectMeta, corev1.MirrorPodAnnotationKey, staticUID)
	}
	p.DeletionTimestamp = deleted
	if owner != nil {
		p.OwnerReferences = []metav1.OwnerReference{{Kind: owner.Kind, Name: owner.Name, Controller: owner.Controller}}
	}
	spec := corev1.PodSpec{HostNetwork: p.Spec.HostNetwork, ServiceAccountName: p.Spec.ServiceAccountName}
	for _, c := range p.Spec.InitContainers { // Sidecars are among them.
		spec.InitContainers = append(spec.InitContainers, slimContainer(&c))
	}
	for _, c := range p.Spec.Containers {
		spec.Containers = append(spec.Containers, slimContainer(&c))
	}
	p.Spec = spec
	p.Status = corev1.PodStatus{Phase: p.Status.Phase, PodIPs: p.Status.PodIPs}
	if serving {
		p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
	}
}

func slimNode(n *corev1.Node) {
	deleted := n.DeletionTimestamp
	slimMeta(&n.ObjectMeta)
	n.DeletionTimestamp = deleted
	n.Spec = corev1.NodeSpec{Taints: n.Spec.Taints, Unschedulable: n.Spec.Unschedulable}
	n.Status = corev1.NodeStatus{Addresses: n.Status.Addresses}
}
