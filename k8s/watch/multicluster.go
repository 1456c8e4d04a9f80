package watch

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/resourceversion"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/clustermesh/table"
	"causeway/internal/wait"
	"causeway/k8s/internal/crdwatch"
	"causeway/lb"
)

// multiclusterRetry is the delay after a failure to reach MCS-API.
const multiclusterRetry = 5 * time.Second

// errNotServed means that the MCS-API CRDs have been removed.
var errNotServed = errors.New("the API server does not serve ServiceImports")

// Multicluster implements the MCS-API until ctx is done. It publishes this
// cluster's ServiceExports to peers. For a service exported by any cluster, it
// maintains a ServiceImport and a derived Service that provides the import's
// cluster IP. It runs on one agent per cluster and is idle until the MCS-API
// CRDs are installed.
//
// A derived Service (lb.DerivedName) is an ordinary global Service without a
// selector, so backend discovery and load balancing need no special handling. An
// annotation on it (lb.Export) carries this cluster's export to peers. Mirror
// writes its EndpointSlices.
func (s *Source) Multicluster(ctx context.Context, cfg MirrorConfig) error {
	for {
		_, err := crdwatch.Retry(ctx, s.core, v1beta1.ServiceImportPluralName+"."+v1beta1.GroupName,
			func() ([]byte, error) {
				return s.mcs.Get().AbsPath("/apis", v1beta1.GroupName, v1beta1.GroupVersion.Version).DoRaw(ctx)
			})
		if err == nil {
			if err := s.multicluster(ctx, cfg); err != nil && !errors.Is(err, errNotServed) {
				return err
			}
		}
		select {
		case <-time.After(multiclusterRetry):
		case <-ctx.Done():
			return nil
		}
	}
}

// multicluster holds the state of Multicluster. A multi-cluster service is
// keyed by the name of its derived Service.
type multicluster struct {
	*Source
	cfg    MirrorConfig
	writer mirrorWriter
	// failed holds the services to retry.
	failed map[lb.Name]struct{}
	// wake is signaled when a service becomes dirty.
	wake chan struct{}

	// Source.mu guards the remaining fields.

	exports map[lb.Name]*v1beta1.ServiceExport
	imports map[lb.Name]*v1beta1.ServiceImport
	// objects caches derived and exported Services until they change. A nil
	// entry means that the Service does not exist.
	objects map[lb.Name]*corev1.Service
	// namespaces holds the existing namespaces. Terminating ones are false.
	namespaces map[string]bool
	dirty      map[lb.Name]struct{}
	// listed holds the kinds whose initial list is complete.
	listed   map[string]bool
	failures writeFailures
	// cilium is nil without cfg.Handover. yields means that Cilium writes the
	// ServiceImports, and overdue that it should no longer; see chooseWriter.
	cilium          *ciliumWatch
	yields, overdue bool
}

func (s *Source) multicluster(ctx context.Context, cfg MirrorConfig) error {
	m := &multicluster{
		Source: s, cfg: cfg, wake: make(chan struct{}, 1), exports: map[lb.Name]*v1beta1.ServiceExport{},
		imports: map[lb.Name]*v1beta1.ServiceImport{},
		objects: map[lb.Name]*corev1.Service{}, namespaces: map[string]bool{}, dirty: map[lb.Name]struct{}{},
		listed: map[string]bool{}, failed: map[lb.Name]struct{}{}, failures: writeFailures{},
		writer: mirrorWriter{direct: s.mcs, controller: cfg.Controller},
	}
	join := func(m *multicluster) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.activeMulticluster = m
		reportFailures(s, cfg)
	}
	join(m)
	defer join(nil)
	tasks, ctx := errgroup.WithContext(s.withDebugLogging(ctx))
	m.follow(ctx, tasks)
	tasks.Go(func() error { return m.run(ctx) })
	return tasks.Wait()
}

// follow starts watching ServiceExports, ServiceImports and Namespaces.
func (m *multicluster) follow(ctx context.Context, tasks *errgroup.Group) {
	if m.cfg.Handover != nil {
		m.cilium = &ciliumWatch{changed: func() { wait.Notify(m.wake) }}
		m.cilium.run(ctx, tasks, m.Source)
	}
	follow(ctx, tasks, m.Source, m.mcs, cachedKind(m, v1beta1.ServiceExportPluralName, m.exports))
	follow(ctx, tasks, m.Source, m.mcs, cachedKind(m, v1beta1.ServiceImportPluralName, m.imports))
	follow(ctx, tasks, m.Source, m.core, kind[*corev1.Namespace]{
		name: "namespaces",
		slim: func(n *corev1.Namespace) {
			n.ManagedFields = nil
			n.Labels = nil
			n.Annotations = nil
		},
		put: func(_ statedb.WriteTxn, n *corev1.Namespace) error {
			m.namespaces[n.Name] = n.DeletionTimestamp == nil
			if m.namespaces[n.Name] {
				m.markAll(n.Name)
			}
			return nil
		},
		drop: func(_ statedb.WriteTxn, n *corev1.Namespace) error { delete(m.namespaces, n.Name); return nil },
		all: func(_ statedb.WriteTxn, all []*corev1.Namespace) error {
			clear(m.namespaces)
			for _, n := range all {
				m.namespaces[n.Name] = n.DeletionTimestamp == nil
			}
			m.noteListed("namespaces")
			return nil
		},
	})
}

// cachedKind returns a kind whose objects are stored in cached, by derived
// Service name.
func cachedKind[T object](m *multicluster, name string, cached map[lb.Name]T) kind[T] {
	put := func(_ statedb.WriteTxn, o T) error {
		key := derivedName(o)
		if has, known := cached[key]; known && has.GetUID() == o.GetUID() {
			if order, err := resourceversion.CompareResourceVersion(has.GetResourceVersion(),
				o.GetResourceVersion()); err == nil && order > 0 {
				return nil // the cache already has the result of a later write
			}
		}
		cached[key] = o
		m.mark(key)
		return nil
	}
	return kind[T]{
		name: name, crd: name + "." + v1beta1.GroupName, slim: func(o T) { o.SetManagedFields(nil) }, put: put,
		drop: func(_ statedb.WriteTxn, o T) error {
			delete(cached, derivedName(o))
			m.mark(derivedName(o))
			return nil
		},
		all: func(txn statedb.WriteTxn, all []T) error {
			for gone := range cached {
				m.mark(gone)
			}
			clear(cached)
			for _, o := range all {
				_ = put(txn, o) // it cannot fail
			}
			m.noteListed(name)
			return nil
		},
	}
}

func derivedName(o metav1.Object) lb.Name {
	return lb.DerivedName(lb.Name{Namespace: o.GetNamespace(), Name: o.GetName()})
}

// mark queues a service for reconciliation. Source.mu must be held.
func (m *multicluster) mark(key lb.Name) {
	m.dirty[key] = struct{}{}
	wait.Notify(m.wake)
}

// markAll queues all services of a namespace, or of all namespaces if it is "".
// Source.mu must be held.
func (m *multicluster) markAll(namespace string) {
	for row := range m.Source.cfg.Tables.Services.All(m.Source.cfg.Tables.DB.ReadTxn()) {
		if _, derived := row.Object.DerivedOf(); derived &&
			(namespace == "" || row.Object.Name.Namespace == namespace) {
			m.mark(row.Object.Name)
		}
	}
	for key := range m.exports {
		if namespace == "" || key.Namespace == namespace {
			m.mark(key)
		}
	}
	for key := range m.imports {
		if namespace == "" || key.Namespace == namespace {
			m.mark(key)
		}
	}
}

// multiclusterKinds is the number of kinds that must be listed before
// reconciliation starts.
const multiclusterKinds = 3

func (m *multicluster) noteListed(kind string) {
	m.listed[kind] = true
	if len(m.listed) == multiclusterKinds {
		m.markAll("")
	}
}

// serviceChanged evicts a changed Service from the cache, and queues the services
// that depend on it. Source.mu must be held. m may be nil.
func (m *multicluster) serviceChanged(name lb.Name) {
	if m == nil {
		return
	}
	if _, known := m.objects[name]; known {
		delete(m.objects, name)
		m.mark(name) // if it is derived
		m.mark(lb.DerivedName(name))
	}
}

// getService returns a Service from the cache or the API server, stripped by
// slimService. It returns nil if the Service does not exist.
func (m *multicluster) getService(ctx context.Context, name lb.Name) (*corev1.Service, error) {
	m.mu.Lock()
	object, known := m.objects[name]
	if !known {
		m.objects[name] = nil // serviceChanged deletes this if the Service changes during the request
	}
	m.mu.Unlock()
	if known {
		return object, nil
	}
	read := &corev1.Service{}
	err := m.leaderClient.Get().Namespace(name.Namespace).Resource("services").Name(name.Name).Do(ctx).Into(read)
	if err != nil && !apierrors.IsNotFound(err) {
		m.mu.Lock()
		delete(m.objects, name)
		m.mu.Unlock()
		return nil, err
	}
	if err != nil {
		return nil, nil
	}
	m.cacheService(name, read)
	return read, nil
}

// cacheService caches a Service from a response, unless it changed during the
// request.
func (m *multicluster) cacheService(name lb.Name, object *corev1.Service) {
	slimService(object)
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, unchanged := m.objects[name]; unchanged {
		m.objects[name] = object
	}
}

// run reconciles dirty services until ctx ends, and retries failures.
func (m *multicluster) run(ctx context.Context) error {
	t := m.Source.cfg.Tables
	follow := table.NewFollow(t,
		table.When(func() <-chan struct{} { return m.wake }, func(statedb.ReadTxn) error { return nil }),
		table.When(func() <-chan struct{} { _, changed := m.handover(); return changed }, func(statedb.ReadTxn) error { return nil }),
		table.When(func() <-chan struct{} { return m.cfg.Changed }, func(statedb.ReadTxn) error {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.markAll("")
			return nil
		}),
		table.Each(t.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			if _, derived := s.DerivedOf(); derived {
				m.mu.Lock()
				defer m.mu.Unlock()
				m.dirty[s.Name] = struct{}{}
			}
			return nil
		}),
	)
	var retry backoff
	var retryAt time.Time
	return follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		retrying := !time.Now().Before(retryAt)
		switch err := m.step(ctx, read, retrying); {
		case errors.Is(err, errNotServed):
			return retryAt, err
		case len(m.failed) == 0:
			retry = backoff{}
			retryAt = time.Time{}
		case retrying && ctx.Err() == nil:
			m.Source.cfg.Log.Warn("failed to reconcile some ServiceExports and ServiceImports; will retry",
				"error", err)
			retryAt = retry.next()
		}
		return retryAt, nil
	})
}

func (m *multicluster) handover() (unfinished bool, changed <-chan struct{}) {
	if m.cfg.Handover == nil {
		return false, nil
	}
	return m.cfg.Handover()
}

// step reconciles the dirty services, and the failed ones if it is retrying, once
// all kinds have been listed.
func (m *multicluster) step(ctx context.Context, read statedb.ReadTxn, retrying bool) error {
	unfinished, _ := m.handover()
	m.mu.Lock()
	if m.cilium != nil {
		m.chooseWriter(unfinished)
	}
	dirty := map[lb.Name]struct{}{}
	if len(m.listed) == multiclusterKinds {
		dirty, m.dirty = m.dirty, dirty
	}
	m.mu.Unlock()
	if retrying {
		maps.Copy(dirty, m.failed)
	}
	maps.Copy(m.failed, dirty)
	var errs []error
	for key := range dirty {
		if err := m.reconcile(ctx, read, key); err == nil {
			delete(m.failed, key)
		} else {
			errs = append(errs, err)
			if !isRejection(err) {
				break
			}
		}
	}
	return errors.Join(errs...)
}
