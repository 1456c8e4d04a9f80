// Package services derives this node's load balancing state from the services
// and backends of all clusters.
//
// It owns the frontend, route, routed-port and target tables and reads their
// source tables. It must not modify kernel state.
package services

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/cilium"
	"causeway/internal/wait"
	"causeway/lb"
)

// Deriver derives the frontend, route and target tables from the services and
// backends of all clusters, using the rules in package lb. It is incremental: a
// backend change updates only that backend's targets. It tracks and schedules
// changes, and leaves the rows to its writers.
type Deriver struct {
	tables *table.Tables
	// node is the local node.
	node identity.Node
	// guard rejects the addresses that a service may not have, such as a pod's
	// or a node's.
	guard     lb.Guard
	shadowL7  atomic.Bool
	handover  atomic.Pointer[cilium.Handover] // nil unless in standby
	synthetic *syntheticIPs                   // nil unless enabled

	// uses and udp track how gateway rows use services.
	uses *portUses
	udp  *udpGateways

	clusters  *clusterState
	steering  *steering
	views     *viewer
	frontends *frontendWriter
	targets   *targetWriter
	udpRows   *udpWriter
	redirects *localRedirects

	// localNamespaces has those whose services were last derived as not global.
	localNamespaces map[string]bool

	follow *table.Follow
	// running is set before Run reads the tables.
	running atomic.Bool
	// recheck is signaled to derive all services again, and recheckAddrs to
	// derive only their frontends. addrsDirty is set until the latter is done.
	recheck, recheckAddrs chan struct{}
	addrsDirty            bool
	// recheckBounded is signaled to derive the services that have a boundary.
	recheckBounded chan struct{}
	// drained is signaled when the proxy has no connections left at a draining port.
	drained chan struct{}
	// Changes since the last step: whole services, single backends, and nodes
	// whose quarantine may have changed.
	dirty         map[lb.Name]struct{}
	dirtyBackends []lb.Backend
	dirtyNodes    []identity.NodeName
	backlog       backlog
}

// New returns a Deriver for a node. guard rejects addresses that services must
// not use, and refusals records the rejections.
func New(
	tables *table.Tables, node identity.Node, guard lb.Guard, refusals *table.Refusals,
) *Deriver {
	b := &Deriver{
		tables: tables, node: node, guard: guard,
		recheck: make(chan struct{}, 1), recheckAddrs: make(chan struct{}, 1),
		recheckBounded: make(chan struct{}, 1),
		dirty:          map[lb.Name]struct{}{}, uses: newPortUses(), udp: newUDPGateways(),
		steering: newSteering(tables),
		drained:  make(chan struct{}, 1),

		localNamespaces: map[string]bool{},
	}
	b.clusters = newClusterState(tables, node.Cluster, func(name lb.Name) { b.dirty[name] = struct{}{} })
	b.frontends = &frontendWriter{
		tables: tables, node: &b.node, refusals: refusals,
		rejected: map[lb.Name]map[rejectionID]struct{}{},
		claims:   map[lb.FrontendKey][]lb.Frontend{}, claimed: map[lb.Name][]lb.FrontendKey{},
	}
	b.targets = &targetWriter{
		tables: tables, node: &b.node, clusters: b.clusters, udp: b.udp, steering: b.steering,
		tiers: map[lb.PortKey]*tierCounts{}, hints: map[lb.PortKey]*lb.HintCount{},
		near:         map[lb.PortKey]lb.Near{},
		hintsChanged: map[lb.Name]struct{}{}, down: map[identity.NodeName]struct{}{},
	}
	b.views = &viewer{
		tables: tables, node: &b.node, clusters: b.clusters, uses: b.uses, near: b.targets.near,
		steering:   b.steering,
		localities: map[identity.NodeName]identity.Locality{},
	}
	b.views.labels = newClusterLabels()
	b.views.addresses.Store(&[]netip.Addr{node.Address})
	b.udpRows = &udpWriter{
		tables: tables, node: &b.node, udp: b.udp, views: b.views, frontends: b.frontends,
		targets: b.targets,
	}
	b.redirects = &localRedirects{
		tables: tables, node: &b.node, guard: guard, views: b.views, frontends: b.frontends,
		targets: b.targets,
		changed: make(chan struct{}, 1),
	}
	b.follow = b.inputs()
	return b
}

// SetNodeAddresses sets the node addresses that serve NodePorts. It never
// blocks.
func (b *Deriver) SetNodeAddresses(addresses []netip.Addr) {
	if old := b.views.addresses.Swap(&addresses); !slices.Equal(*old, addresses) {
		b.Recheck()
	}
}

// Reserve rejects TCP frontends at the given addresses, which would otherwise
// divert connections to the agent. Call it before Run.
func (b *Deriver) Reserve(addresses []netip.AddrPort) { b.frontends.reserved = addresses }

// DefaultToMaglev sets lb.ServiceView.Maglev. Call it before Run.
func (b *Deriver) DefaultToMaglev() { b.views.maglev = true }

// SetPolicyFrontends sets lb.ServiceView.PolicyFrontends. It never blocks.
func (b *Deriver) SetPolicyFrontends(needed bool) {
	if b.views.policyFrontends.Swap(needed) != needed {
		b.Recheck()
	}
}

// After runs f once all rows currently in the tables have been processed.
func (b *Deriver) After(ctx context.Context, f func()) {
	b.follow.After(ctx, func() { b.afterBacklog(ctx, f) })
}

// Flush returns once no target is left of a backend that the tables no longer have. It
// does not wait for Run to begin, which may need a pod that is waiting for Flush.
func (b *Deriver) Flush(ctx context.Context) error {
	if !b.running.Load() {
		return nil
	}

	derived := make(chan struct{})
	b.After(ctx, func() { close(derived) })
	select {
	case <-derived:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Recheck schedules re-evaluation of all services and their backends. It never
// blocks.
func (b *Deriver) Recheck() { wait.Notify(b.recheck) }

// RecheckAddresses schedules re-evaluation of all frontends after the guard's
// inputs change. Its cost does not depend on the backends. It never blocks.
func (b *Deriver) RecheckAddresses() { wait.Notify(b.recheckAddrs) }

// inputs returns the watcher of the source tables. Services come first, so that
// backend changes can be skipped for a service that is derived as a whole.
// Nodes matter because the guard rejects their addresses.
func (b *Deriver) inputs() *table.Follow {
	t := b.tables
	return table.NewFollow(t,
		table.When(func() <-chan struct{} { return b.recheck }, func(read statedb.ReadTxn) error {
			b.markAll(read)
			return nil
		}),
		table.When(func() <-chan struct{} { return b.recheckAddrs }, func(statedb.ReadTxn) error {
			b.addrsDirty = true
			b.udp.markAll()
			return nil
		}),
		table.When(func() <-chan struct{} { return b.redirects.changed }, func(statedb.ReadTxn) error {
			b.redirects.dirty = true
			return nil
		}),
		table.When(func() <-chan struct{} { return b.recheckBounded }, b.markBounded),
		table.When(func() <-chan struct{} { return b.drained }, func(statedb.ReadTxn) error {
			b.views.proxied.endIdle(b.dirty)
			return nil
		}),
		table.When(func() <-chan struct{} { return b.udp.policies.changed }, func(statedb.ReadTxn) error {
			b.udp.markAll()
			return nil
		}),
		table.Each(t.Gateways, b.udp.onGateway),
		table.Each(t.GatewayListeners, b.onListeners),
		table.Each(t.GatewayRoutes, b.onGatewayRoute),
		table.Each(t.Services, func(_ statedb.ReadTxn, s lb.Service, gone bool) error {
			if b.steering.onService(s, gone) {
				b.dirty[s.Name] = struct{}{}
			}
			return nil
		}),
		table.Each(t.Documents, b.onDocument),
		table.Each(t.Drains, b.clusters.onDrain),
		table.When(func() <-chan struct{} { return b.clusters.released }, func(read statedb.ReadTxn) error {
			b.steering.markAll()
			return b.clusters.releaseDrained(read)
		}),
		table.Each(t.Reaches, b.clusters.onReach),
		table.Each(t.Nodes, b.onNode),
		table.Each(t.Nodes, b.onNodeLabels),
		table.Each(t.Backends, b.onBackend),
		table.Each(t.Liveness, func(_ statedb.ReadTxn, l identity.Liveness, _ bool) error {
			b.dirtyNodes = append(b.dirtyNodes, l.NodeName())
			return nil
		}),
		table.Each(t.Peers, func(read statedb.ReadTxn, p table.Peer, gone bool) error {
			if b.clusters.setImport(p, gone) {
				b.markAll(read)
			}
			b.clusters.onPeer(p, gone)
			b.steering.onPeer(p, gone)
			b.dirtyNodes = b.nodesOf(read, p.Name, b.dirtyNodes)
			return b.onPeerLabels(read, p, gone)
		}),
	)
}

// Run keeps the derived tables up to date until ctx is done.
func (b *Deriver) Run(ctx context.Context) error {
	b.running.Store(true)
	return b.follow.Run(ctx, b.step)
}

// RunOnly is Run for one service. It may precede Run, and runs no function that
// was passed to After.
func (b *Deriver) RunOnly(ctx context.Context, name lb.Name) error {
	t := b.tables
	changed := false
	b.dirty[name] = struct{}{} // Run must notice if it is deleted in between.
	return table.NewFollow(t,
		table.Each(t.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			changed = changed || s.Name == name
			return nil
		}),
		table.Each(t.Backends, func(_ statedb.ReadTxn, backend lb.Backend, _ bool) error {
			changed = changed || backend.Service == name
			return nil
		}),
	).Run(ctx, func(statedb.ReadTxn) (never time.Time, err error) {
		if !changed {
			return never, nil
		}
		txn := t.DB.WriteTxn(t.Frontends, t.Routes, t.RoutedPorts, t.Targets)
		defer txn.Abort()
		changed, err = false, b.syncService(txn, name)
		if err == nil {
			txn.Commit()
		}
		return never, err
	})
}

// recheckFrontends updates the frontends of the services that are neither dirty
// nor derived by this step, if RecheckAddresses was called. It uses the inputs'
// snapshot, because txn may have a newer service, whose frontends must not come
// before its targets.
func (b *Deriver) recheckFrontends(
	read statedb.ReadTxn, txn statedb.WriteTxn, derived []lb.Name,
) error {
	if !b.addrsDirty {
		return nil
	}

	b.addrsDirty = false
	done := maps.Clone(b.dirty)
	for _, name := range derived {
		done[name] = struct{}{}
	}

	for service := range b.tables.Services.Objects(read) {
		if _, ok := done[service.Name]; ok || b.stillAllowed(service) {
			continue
		}
		done[service.Name] = struct{}{}
		if err := b.syncFrontendsAndRoutes(txn, service.Name, b.views.fullView(read, service.Name)); err != nil {
			return err
		}
	}
	return nil
}

// stillAllowed reports whether the guard accepts a declaration's addresses, and did
// so when the service was last derived.
func (b *Deriver) stillAllowed(s lb.Service) bool {
	return len(b.frontends.rejected[s.Name]) == 0 && !slices.ContainsFunc(s.ClusterIPs, func(ip netip.Addr) bool {
		return b.guard != nil && b.guard(s.Cluster, ip) != ""
	})
}

func compareNames(a, b lb.Name) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
}

// nodesOf appends a cluster's nodes, and the unnamed node that stands for
// backends without one.
func (b *Deriver) nodesOf(
	read statedb.ReadTxn, cluster string, nodes []identity.NodeName,
) []identity.NodeName {
	nodes = append(nodes, identity.NodeName{Cluster: cluster})
	for row := range b.tables.Nodes.Prefix(read, b.tables.Nodes.ByKey(cluster+"/")) {
		nodes = append(nodes, row.Object.NodeName())
	}
	return nodes
}

// markAll marks all services as dirty.
func (b *Deriver) markAll(read statedb.ReadTxn) {
	for row := range b.tables.Services.All(read) {
		b.dirty[row.Object.Name] = struct{}{}
	}
	b.udp.markAll()
}

// markServicesAt marks the services that claim an address as dirty.
func (b *Deriver) markServicesAt(read statedb.ReadTxn, ip netip.Addr) {
	for service := range b.tables.ServicesAt(read, ip) {
		b.dirty[service.Name] = struct{}{}
	}
}

// syncService updates all derived rows of a service.
func (b *Deriver) syncService(txn statedb.WriteTxn, name lb.Name) error {
	return b.syncServiceFrom(txn, txn, name)
}

// syncServiceFrom reads the service's current targets from before, which must have
// the same as txn. A scan of txn would flush its buffered writes.
func (b *Deriver) syncServiceFrom(
	before statedb.ReadTxn, txn statedb.WriteTxn, name lb.Name,
) error {
	t := b.tables
	view := b.views.fullView(txn, name)
	if err := b.syncFrontendsAndRoutes(txn, name, view); err != nil {
		return err
	}

	view.Proxied = b.views.proxied.portsOf(name) // It may have adopted some.
	backends := slices.AppendSeq(b.backlog.backends[:0], t.EachBackendFrom(txn, "", name))
	have := t.TargetsOf(before, name)
	b.backlog.backends = backends
	b.backlog.work += 1 + max(len(backends), len(have))
	want, err := b.targets.putTargets(txn, view, backends, len(have) == 0)
	if err != nil {
		return err
	}
	return b.targets.pruneTargets(txn, have, want)
}

// syncFrontendsAndRoutes updates the rows that lead to a service's targets:
// frontends, routed ports and routes.
func (b *Deriver) syncFrontendsAndRoutes(
	txn statedb.WriteTxn, name lb.Name, view lb.ServiceView,
) error {
	withIPs, guard := b.withSyntheticIP(txn, name, view)
	b.views.proxied.adopt(&withIPs)
	resolved := lb.Resolve(withIPs, guard)
	b.views.boundaries.Set(name, view.Boundary.Selector)
	b.udp.onService(name)
	b.clusters.trackDependencies(name, resolved)
	b.steering.track(txn, name, resolved.Counted)
	if b.shadowL7.Load() {
		resolved.Frontends = withShadows(resolved.Frontends)
	}

	b.views.proxied.record(name, resolved.Frontends)
	standBy(b.handover.Load(), &view, resolved.Frontends)
	if err := b.frontends.syncFrontends(txn, name, resolved); err != nil {
		return err
	}
	if err := b.frontends.syncRoutedPorts(txn, name, resolved.Routed); err != nil {
		return err
	}
	return b.frontends.syncRoutes(txn, name, resolved)
}
