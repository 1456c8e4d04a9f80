package watch

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"
	discoveryv1 "k8s.io/api/discovery/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/k8s/internal/fields"
	"causeway/lb"
)

// LabelSourceCluster is the label that names the source cluster of an
// EndpointSlice.
const LabelSourceCluster = v1beta1.LabelSourceCluster

const (
	// repairInterval limits how often other writers' changes are reverted. A leader
	// without etcd may have a successor, so it mostly lets that one win.
	repairInterval            = time.Second
	unconfirmedRepairInterval = time.Minute
	// Bounds of the exponential backoff after a failed write.
	mirrorRetry    = 200 * time.Millisecond
	mirrorRetryMax = 5 * time.Second
)

// MirrorConfig provides the agent state that Mirror and Multicluster need.
type MirrorConfig struct {
	View func(statedb.ReadTxn, lb.Name) lb.ServiceView
	// Settled reports whether another cluster is fully synced or is not a peer.
	// Until then, only the readiness of its mirrored endpoints changes.
	Settled func(cluster string) bool
	// Changed is signaled when the result of Settled may have changed.
	Changed <-chan struct{}

	// The remaining fields are optional.

	// Controller sends a request to the controller's [MirrorGuard]. Without it, the
	// agent needs write access to all Services and EndpointSlices.
	Controller func(ctx context.Context, request []byte) ([]byte, error)
	// Unconfirmed reports whether this agent would not notice its replacement.
	Unconfirmed func() bool
	// Handover is set while Cilium's ClusterMesh may run. It reports whether the handover
	// from it has yet to finish, and returns a channel that is closed on a change.
	Handover func() (unfinished bool, changed <-chan struct{})
	// Report gets all lasting failures of both when they change. It must not block.
	Report func(problem.List)
}

// Mirror writes the remote endpoints of this cluster's global services as
// EndpointSlices, for the clusters selected by lb.MirroredClusters, until ctx is
// done. It runs on one agent per cluster and leaves other controllers'
// EndpointSlices alone.
//
// Mirror also writes slices for the local endpoints of multi-cluster services.
// Agents treat neither kind as backends.
func (s *Source) Mirror(ctx context.Context, cfg MirrorConfig) error {
	m := &mirror{
		source: s, tables: s.cfg.Tables, cfg: cfg, writer: mirrorWriter{direct: s.mcs, controller: cfg.Controller},
		wake: make(chan struct{}, 1), dirty: map[lb.Name]struct{}{}, damaged: map[lb.Name]struct{}{},
		failed: map[lb.Name]struct{}{}, ownNames: map[lb.Name]map[string]bool{},
		nodes: map[string]map[string]nodeUse{}, failures: writeFailures{},
	}
	join := func(m *mirror) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.activeMirror = m
	}
	join(m)
	defer join(nil)
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() { m.watchSlices(ctx) })
	return table.NewFollow(m.tables, m.inputs()...).Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		return m.step(ctx, read), nil
	})
}

func (m *mirror) inputs() []table.Input {
	t := m.tables
	mark := func(name lb.Name) error {
		m.dirty[name] = struct{}{}
		return nil
	}
	return append(table.OnTrustedLabels(t, m.markAll),
		table.When(func() <-chan struct{} { return m.cfg.Changed }, m.markAll),
		table.When(func() <-chan struct{} { return m.wake }, m.takeEvents),
		table.Each(t.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error { return mark(s.Name) }),
		table.Each(t.Backends, func(_ statedb.ReadTxn, b lb.Backend, _ bool) error {
			if b.Cluster == m.source.cfg.Cluster {
				m.dirty[lb.DerivedName(b.Service)] = struct{}{}
			}
			return mark(b.Service)
		}),
		// Frontends change with the clusters' RTTs and labels.
		table.Each(t.Frontends, func(_ statedb.ReadTxn, f lb.Frontend, _ bool) error { return mark(f.ServicePort.Service) }),
		table.Each(t.Nodes, func(read statedb.ReadTxn, n identity.Node, gone bool) error {
			return m.onNode(read, n.NodeName(), gone)
		}),
		table.Each(t.Liveness, func(read statedb.ReadTxn, l identity.Liveness, gone bool) error {
			return m.onNode(read, l.NodeName(), gone)
		}),
		table.Each(t.Reaches, func(read statedb.ReadTxn, r identity.Reach, _ bool) error { return m.onCluster(read, r.Cluster) }),
		table.Each(t.Drains, func(read statedb.ReadTxn, d identity.Drain, _ bool) error { return m.onCluster(read, d.Cluster) }),
		table.Each(t.Peers, func(read statedb.ReadTxn, p table.Peer, _ bool) error { return m.onCluster(read, p.Name) }),
	)
}

// backoff is the exponential delay between write attempts.
type backoff struct{ delay time.Duration }

// next returns when to try again.
func (b *backoff) next() time.Time {
	b.delay = min(max(2*b.delay, mirrorRetry), mirrorRetryMax)
	return time.Now().Add(b.delay)
}

// mirror holds the state of Mirror.
type mirror struct {
	source *Source
	tables *table.Tables
	cfg    MirrorConfig
	writer mirrorWriter
	// existing holds the existing EndpointSlices by service and name. It is nil
	// until they are listed. serviceOf has each one's service.
	existing  map[lb.Name]map[string]mirrored
	serviceOf map[lb.Name]lb.Name
	// dirty services are reconciled at once, those that another writer has damaged
	// some time after the last repair, and failed ones at retryAt.
	dirty, damaged, failed map[lb.Name]struct{}
	repaired, retryAt      time.Time
	retry                  backoff
	// ownNames holds the hostnames that both the local and a remote cluster use.
	ownNames map[lb.Name]map[string]bool
	// nodes is keyed by cluster and node.
	nodes map[string]map[string]nodeUse
	// wake is signaled when there are events.
	wake chan struct{}

	// Source.mu guards the remaining fields.

	events   mirrorEvents
	failures writeFailures
}

// sliceFailures needs Source.mu. m may be nil.
func (m *mirror) sliceFailures() writeFailures {
	if m == nil {
		return nil
	}
	return m.failures
}

// step reconciles the services that are due, and returns when to look for more.
func (m *mirror) step(ctx context.Context, read statedb.ReadTxn) (again time.Time) {
	if m.existing == nil {
		return again
	}
	now := time.Now()
	interval := repairInterval
	if len(m.damaged) > 0 && m.cfg.Unconfirmed != nil && m.cfg.Unconfirmed() {
		interval = unconfirmedRepairInterval
	}
	if len(m.damaged) > 0 && now.Sub(m.repaired) >= interval {
		maps.Copy(m.dirty, m.damaged)
		clear(m.damaged)
		m.repaired = now
	}
	retrying := !now.Before(m.retryAt)
	if retrying {
		maps.Copy(m.dirty, m.failed)
	}
	if err := m.reconcileDirty(ctx, read); err != nil && retrying && ctx.Err() == nil {
		m.source.cfg.Log.Warn("failed to mirror some endpoints of other clusters; will retry", "error", err)
		m.retryAt = m.retry.next()
	}
	if len(m.failed) == 0 {
		m.retry = backoff{}
		m.retryAt = time.Time{}
	}
	if len(m.damaged) > 0 {
		return now.Add(repairInterval)
	}
	return m.retryAt
}

func (m *mirror) reconcileDirty(ctx context.Context, read statedb.ReadTxn) error {
	var errs []error
	s := m.source
	for name := range m.dirty {
		view := m.cfg.View(read, name)
		of := mirrorOwner{name: name}
		if local := view.Of(view.Self); local != nil {
			if exported, derived := local.DerivedOf(); derived {
				of.imported = exported.Name
			}
		}
		err := m.reconcile(ctx, read, view, of)
		if ctx.Err() != nil {
			break
		}
		s.mu.Lock()
		if m.failures.note(s, name, of.imported, err) {
			reportFailures(s, m.cfg)
			if s.activeMulticluster != nil {
				s.activeMulticluster.mark(name) // for its conditions
			}
		}
		s.mu.Unlock()
		if err == nil {
			delete(m.dirty, name)
			delete(m.failed, name)
		} else {
			errs = append(errs, err)
			if !isRejection(err) {
				break
			}
		}
	}
	maps.Copy(m.failed, m.dirty)
	clear(m.dirty)
	return errors.Join(errs...)
}

// markAll marks every service dirty, including deleted ones.
func (m *mirror) markAll(read statedb.ReadTxn) error {
	for row := range m.tables.Services.All(read) {
		m.dirty[row.Object.Name] = struct{}{}
	}
	for name := range m.existing {
		m.dirty[name] = struct{}{}
	}
	clear(m.nodes) // This drops the deleted services.
	return nil
}

// reconcile reconciles a service's EndpointSlices, writing only those that differ.
// It goes on after a rejection: a quota must not keep dead endpoints ready.
func (m *mirror) reconcile(
	ctx context.Context, read statedb.ReadTxn, view lb.ServiceView, of mirrorOwner,
) (rejected error) {
	name := of.name
	m.source.mu.Lock()
	of.uid = m.source.services.known[name]
	of.labels = m.source.services.labels[name]
	of.placeholder = m.source.services.placeholders[name]
	m.source.mu.Unlock()
	var want map[string]*discoveryv1.EndpointSlice
	if of.uid != "" {
		want = m.desired(read, view, of)
	}
	for _, key := range writeOrder(want, m.existing[name]) {
		err := m.write(ctx, lb.Name{Namespace: name.Namespace, Name: key}, want[key])
		if err != nil && !isRejection(err) {
			return err
		}
		rejected = cmp.Or(rejected, err)
	}
	if len(m.existing[name]) == 0 {
		delete(m.ownNames, name)
	}
	return rejected
}

// writeOrder returns the names of the slices that differ. Those with a ready endpoint
// come first, so that a failover never leaves none.
func writeOrder(want map[string]*discoveryv1.EndpointSlice, has map[string]mirrored) []string {
	var first, last []string
	for _, key := range slices.Sorted(maps.Keys(want)) {
		switch s := want[key]; {
		case has[key].hash == hashOf(s):
		case slices.ContainsFunc(s.Endpoints, isReadyEndpoint):
			first = append(first, key)
		default:
			last = append(last, key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(has)) {
		if want[key] == nil {
			last = append(last, key)
		}
	}
	return append(first, last...)
}

// write applies a slice, or deletes it if want is nil.
func (m *mirror) write(ctx context.Context, name lb.Name, want *discoveryv1.EndpointSlice) error {
	if want == nil {
		err := m.writer.remove(ctx, "endpointslices", name)
		if err == nil {
			m.forget(name)
		}
		return err
	}
	var written discoveryv1.EndpointSlice
	if err := m.writer.apply(ctx, "endpointslices", name, want, &written); err != nil {
		return err
	}
	s := mirroredOf(&written)
	s.hash = hashOf(want) // Another write would not remove others' labels either.
	m.remember(s)
	return nil
}

func isReadyEndpoint(e discoveryv1.Endpoint) bool { return fields.Value(e.Conditions.Ready) }
