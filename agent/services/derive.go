// Package services derives this node's load balancing state from the services
// and backends of all clusters.
//
// It owns the frontend, route, routed-port and target tables and reads their
// source tables. It must not modify kernel state.
package services

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// Deriver derives the frontend, route and target tables from the services and
// backends of all clusters, using the rules in package lb. It is incremental: a
// backend change updates only that backend's targets.
type Deriver struct {
	tables *table.Tables
	// node is the local node.
	node identity.Node
	// guard rejects the addresses that a service may not have, such as a pod's
	// or a node's.
	guard lb.Guard
	// refusals records the rejected frontends.
	refusals *table.Refusals

	// claims holds all services' claims to each frontend. lb.Elect chooses
	// among them.
	claims map[lb.FrontendKey][]lb.Frontend
	// claimed holds the frontends that each service claims, and refused its
	// rejections.
	claimed  map[lb.Name][]lb.FrontendKey
	rejected map[lb.Name]map[rejectionID]struct{}
	// tiers covers the ports that have a target that is not down.
	tiers map[lb.PortKey]*tierCounts
	// hints counts the topology hints of the local cluster's ready targets, by
	// port. near holds the ports for which hints select a subset, and
	// hintsChanged the services for which that selection has changed.
	hints        map[lb.PortKey]*lb.HintCount
	near         map[lb.PortKey]lb.Near
	hintsChanged map[lb.Name]struct{}
	// zone is the node's topology zone.
	zone atomic.Pointer[string]

	// addresses are the node addresses that serve node ports.
	addresses atomic.Pointer[[]netip.Addr]

	// reserved holds the agent's own TCP listeners that no service may take over.
	reserved []netip.AddrPort

	policyFrontends atomic.Bool
	shadowL7        atomic.Bool
	leaveLocalL7    bool
	// olderNodes holds this cluster's nodes that lack identity.Node.ClusterTunnel, if
	// that matters.
	olderNodes map[string]struct{}
	// hasOlderNodes mirrors it for View, which other goroutines call.
	hasOlderNodes atomic.Bool

	// uses and udp track how gateway rows use services.
	uses *portUses
	udp  *udpGateways

	clusters  *clusterState
	redirects localRedirects

	follow *table.Follow
	// recheck is signaled to derive all services again, and recheckAddrs to
	// derive only their frontends. addrsDirty is set until the latter is done.
	recheck, recheckAddrs chan struct{}
	addrsDirty            bool
	// down has the nodes that may have a target with NodeDown.
	down map[identity.NodeName]struct{}
	// Changes since the last step: whole services, single backends, and nodes
	// whose quarantine may have changed.
	dirty         map[lb.Name]struct{}
	dirtyBackends []lb.Backend
	dirtyNodes    []identity.NodeName
	backlog       backlog
}

// rejectionID identifies one of a service's rejections in refusals.
type rejectionID struct{ cluster, key string }

// New returns a Deriver for a node. guard rejects addresses that services must
// not use, and refusals records the rejections.
func New(tables *table.Tables, node identity.Node, guard lb.Guard, refusals *table.Refusals) *Deriver {
	b := &Deriver{
		tables: tables, node: node, guard: guard, refusals: refusals,
		claims: map[lb.FrontendKey][]lb.Frontend{}, claimed: map[lb.Name][]lb.FrontendKey{},
		rejected: map[lb.Name]map[rejectionID]struct{}{},
		tiers:    map[lb.PortKey]*tierCounts{}, hints: map[lb.PortKey]*lb.HintCount{}, near: map[lb.PortKey]lb.Near{},
		hintsChanged: map[lb.Name]struct{}{},
		recheck:      make(chan struct{}, 1), recheckAddrs: make(chan struct{}, 1),
		down: map[identity.NodeName]struct{}{}, olderNodes: map[string]struct{}{},
		dirty: map[lb.Name]struct{}{}, uses: newPortUses(), udp: newUDPGateways(), clusters: newClusterState(),
	}
	b.redirects.changed = make(chan struct{}, 1)
	b.addresses.Store(&[]netip.Addr{node.Address})
	b.follow = b.inputs()
	return b
}

// SetNodeAddresses sets the node addresses that serve NodePorts. It never
// blocks.
func (b *Deriver) SetNodeAddresses(addresses []netip.Addr) {
	if old := b.addresses.Swap(&addresses); !slices.Equal(*old, addresses) {
		b.Recheck()
	}
}

// Reserve rejects TCP frontends at the given addresses, which would otherwise
// divert connections to the agent. Call it before Run.
func (b *Deriver) Reserve(addresses []netip.AddrPort) { b.reserved = addresses }

// EnableGlobalL7 does nothing.
//
// Deprecated: L7 is available in chained mode without it.
func (b *Deriver) EnableGlobalL7() {}

// SetPolicyFrontends sets lb.ServiceView.PolicyFrontends. It never blocks.
func (b *Deriver) SetPolicyFrontends(needed bool) {
	if b.policyFrontends.Swap(needed) != needed {
		b.Recheck()
	}
}

// After runs f once all rows currently in the tables have been processed.
func (b *Deriver) After(ctx context.Context, f func()) {
	b.follow.After(ctx, func() { b.afterBacklog(ctx, f) })
}

// Recheck schedules re-evaluation of all services and their backends. It never
// blocks.
func (b *Deriver) Recheck() { signal(b.recheck) }

// RecheckAddresses schedules re-evaluation of all frontends after the guard's
// inputs change. Its cost does not depend on the backends. It never blocks.
func (b *Deriver) RecheckAddresses() { signal(b.recheckAddrs) }

func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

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
		table.Each(t.Gateways, b.udp.onGateway),
		table.Each(t.GatewayListeners, b.onListeners),
		table.Each(t.GatewayRoutes, b.onGatewayRoute),
		table.Each(t.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			b.dirty[s.Name] = struct{}{}
			return nil
		}),
		table.Each(t.Drains, b.onDrain),
		table.When(func() <-chan struct{} { return b.clusters.released }, b.releaseDrained),
		table.Each(t.Reaches, b.onReach),
		table.Each(t.Nodes, b.onNode),
		table.Each(t.Backends, b.onBackend),
		table.Each(t.Liveness, func(_ statedb.ReadTxn, l identity.Liveness, _ bool) error {
			b.dirtyNodes = append(b.dirtyNodes, l.NodeName())
			return nil
		}),
		table.Each(t.Peers, func(read statedb.ReadTxn, p table.Peer, gone bool) error {
			b.onPeer(p, gone)
			b.dirtyNodes = b.nodesOf(read, p.Name, b.dirtyNodes)
			return nil
		}),
	)
}

// Run keeps the derived tables up to date until ctx is done.
func (b *Deriver) Run(ctx context.Context) error { return b.follow.Run(ctx, b.step) }

// RunOnly is Run for one service. It may precede Run, and runs no function that
// was passed to After.
func (b *Deriver) RunOnly(ctx context.Context, name lb.Name) error {
	t, changed := b.tables, false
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
		if changed, err = false, b.syncService(txn, name); err == nil {
			txn.Commit()
		}
		return never, err
	})
}

// recheckFrontends updates the frontends of the services that are neither dirty
// nor derived by this step, if RecheckAddresses was called. It uses the inputs'
// snapshot, because txn may have a newer service, whose frontends must not come
// before its targets.
func (b *Deriver) recheckFrontends(read statedb.ReadTxn, txn statedb.WriteTxn, derived []lb.Name) error {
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
		if err := b.syncFrontendsAndRoutes(txn, service.Name, b.fullView(read, service.Name)); err != nil {
			return err
		}
	}
	return nil
}

// stillAllowed reports whether the guard accepts a declaration's addresses, and did
// so when the service was last derived.
func (b *Deriver) stillAllowed(s lb.Service) bool {
	return len(b.rejected[s.Name]) == 0 && !slices.ContainsFunc(s.ClusterIPs, func(ip netip.Addr) bool {
		return b.guard != nil && b.guard(s.Cluster, ip) != ""
	})
}

func compareNames(a, b lb.Name) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
}

// nodesOf appends a cluster's nodes, and the unnamed node that stands for
// backends without one.
func (b *Deriver) nodesOf(read statedb.ReadTxn, cluster string, nodes []identity.NodeName) []identity.NodeName {
	nodes = append(nodes, identity.NodeName{Cluster: cluster})
	for row := range b.tables.Nodes.Prefix(read, b.tables.Nodes.ByKey(cluster+"/")) {
		nodes = append(nodes, row.Object.NodeName())
	}
	return nodes
}

// syncQuarantine updates the targets on a node to match its liveness. Its cost is
// proportional to the node's backends, regardless of the size of their
// services.
func (b *Deriver) syncQuarantine(txn statedb.WriteTxn, node identity.NodeName) error {
	down := b.tables.Quarantined(txn, node)
	if _, was := b.down[node]; !down && !was {
		return nil
	}
	if !down {
		delete(b.down, node)
	}
	targets := b.tables.Targets
	for _, row := range b.tables.TargetsAt(txn, node) {
		if row.Object.NodeDown == down || isDerived(row.Object.Port.Service) {
			continue
		}
		// An earlier write may have changed the quarantine of this row's tier.
		row, _, _ = targets.Get(txn, targets.ByKey(table.TargetKey(row.Object)))
		if err := b.putTarget(txn, row, row.Object, down); err != nil {
			return err
		}
	}
	return nil
}

// putTargets writes the targets of backends, which are grouped by cluster and
// address, and returns their keys. fresh means that the table has none of them.
//
// A local EndpointSlice may list a pod that a peer exports too. The peer's entry
// wins, because it names the node whose failure takes the pod out of service.
func (b *Deriver) putTargets(
	txn statedb.WriteTxn, view lb.ServiceView, backends []lb.Backend, fresh bool,
) (map[string]struct{}, error) {
	want := make(map[string]struct{}, len(backends))
	for _, local := range []bool{false, true} {
		for at := range lb.ByAddress(backends) {
			if (at[0].Cluster == b.node.Cluster) != local {
				continue
			}
			for _, target := range lb.Targets(view, at...) {
				key := table.TargetKey(target)
				if _, taken := want[key]; taken {
					continue
				}
				want[key] = struct{}{}
				var old *table.Row[lb.Target]
				if !fresh {
					old, _, _ = b.tables.Targets.Get(txn, b.tables.Targets.ByKey(key))
				}
				down := b.tables.Quarantined(txn, identity.NodeName{Cluster: target.Cluster, Node: target.Node})
				if err := b.putTarget(txn, old, target, down); err != nil {
					return nil, err
				}
			}
		}
	}
	return want, nil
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

// View returns this node's view of a service.
func (b *Deriver) View(txn statedb.ReadTxn, name lb.Name) lb.ServiceView {
	return lb.ServiceView{
		Self: b.node.Cluster, SelfID: uint8(b.node.ClusterID), Node: b.node.Name, NodeAddresses: b.nodePortAddresses(),
		GlobalOnly: b.node.Chained, GlobalL7: b.tunnelsInCluster(), LeaveLocalL7: b.leaveLocalL7, GlobalExternal: true,
		Declared: b.tables.ServicesNamed(txn, name), PolicyFrontends: b.policyFrontends.Load(),
	}
}

// syncService updates all derived rows of a service.
func (b *Deriver) syncService(txn statedb.WriteTxn, name lb.Name) error {
	return b.syncServiceFrom(txn, txn, name)
}

// syncServiceFrom reads the service's current targets from before, which must have
// the same as txn. A scan of txn would flush its buffered writes.
func (b *Deriver) syncServiceFrom(before statedb.ReadTxn, txn statedb.WriteTxn, name lb.Name) error {
	t := b.tables
	view := b.fullView(txn, name)
	if err := b.syncFrontendsAndRoutes(txn, name, view); err != nil {
		return err
	}
	backends, have := slices.AppendSeq(b.backlog.backends[:0], t.EachBackendFrom(txn, "", name)), t.TargetsOf(before, name)
	b.backlog.backends = backends
	b.backlog.work += 1 + max(len(backends), len(have))
	want, err := b.putTargets(txn, view, backends, len(have) == 0)
	if err != nil {
		return err
	}
	return b.pruneTargets(txn, have, want)
}

func (b *Deriver) hasTargets(txn statedb.ReadTxn, name lb.Name) bool {
	for range b.tables.EachTargetOf(txn, name) {
		return true
	}
	return false
}

// syncFrontendsAndRoutes updates the rows that lead to a service's targets:
// frontends, routed ports and routes.
func (b *Deriver) syncFrontendsAndRoutes(txn statedb.WriteTxn, name lb.Name, view lb.ServiceView) error {
	resolved := lb.Resolve(view, b.guard)
	b.udp.onService(name)
	b.clusters.trackDependencies(name, resolved)
	if b.shadowL7.Load() {
		resolved.Frontends = withShadows(resolved.Frontends)
	}
	if err := b.syncFrontends(txn, name, resolved); err != nil {
		return err
	}
	if err := b.syncRoutedPorts(txn, name, resolved.Routed); err != nil {
		return err
	}
	return b.syncRoutes(txn, name, resolved)
}

// syncBackend updates the targets at the address of a changed or deleted backend.
func (b *Deriver) syncBackend(txn statedb.WriteTxn, view lb.ServiceView, backend lb.Backend) error {
	t := b.tables
	var all []lb.Backend
	for _, declared := range view.Declared {
		in := backend
		in.Cluster = declared.Cluster
		all = append(all, t.BackendsAt(txn, in)...)
	}
	want, err := b.putTargets(txn, view, all, false)
	if err != nil {
		return err
	}
	return b.pruneTargets(txn, t.TargetsOfBackend(txn, backend), want)
}

// pruneTargets deletes the targets that are not wanted.
func (b *Deriver) pruneTargets(txn statedb.WriteTxn, have []*table.Row[lb.Target], want map[string]struct{}) error {
	for _, row := range have {
		if _, ok := want[table.TargetKey(row.Object)]; ok {
			continue
		}
		if err := b.deleteTarget(txn, row); err != nil {
			return err
		}
	}
	return nil
}

// syncFrontends updates a service's frontends. If several services claim an
// address, lb.Elect chooses one, and another takes over when that one is gone.
func (b *Deriver) syncFrontends(txn statedb.WriteTxn, name lb.Name, resolved lb.Resolution) error {
	for r := range b.rejected[name] {
		b.refusals.Clear(r.cluster, r.key)
	}
	delete(b.rejected, name)
	touched := map[lb.FrontendKey]struct{}{}
	for _, key := range b.claimed[name] {
		b.unclaim(key, name)
		touched[key] = struct{}{}
	}
	delete(b.claimed, name)

	for _, r := range resolved.Refused {
		b.rejectFrontend(name, r)
	}
	for _, frontend := range resolved.Frontends {
		key := frontend.FrontendKey
		if key.Protocol == lb.TCP && slices.Contains(b.reserved, netip.AddrPortFrom(key.Address, key.Port)) {
			b.rejectFrontend(name, lb.Refusal{
				Frontend: frontend, Reason: "the agent reserves this port on the node's IP; use another port",
			})
			continue
		}
		b.unclaim(key, name)
		b.claims[key] = append(b.claims[key], frontend)
		b.claimed[name] = append(b.claimed[name], key)
		touched[key] = struct{}{}
	}
	for key := range touched {
		if err := b.elect(txn, key); err != nil {
			return err
		}
	}
	return nil
}

func (b *Deriver) unclaim(key lb.FrontendKey, name lb.Name) {
	b.claims[key] = slices.DeleteFunc(b.claims[key], func(f lb.Frontend) bool { return f.ServicePort.Service == name })
}

// syncRoutes updates the L7 routes of a service's ports.
func (b *Deriver) syncRoutes(txn statedb.WriteTxn, name lb.Name, resolved lb.Resolution) error {
	t := b.tables
	want := map[string]struct{}{}
	for _, route := range resolved.Routes {
		want[t.Routes.Key(route)] = struct{}{}
		if _, err := table.Put(txn, t.Routes, route, equalRoutes); err != nil {
			return err
		}
	}
	for _, row := range t.RoutesOf(txn, name) {
		if _, ok := want[t.Routes.Key(row.Object)]; ok {
			continue
		}
		if _, _, err := t.Routes.Delete(txn, row); err != nil {
			return err
		}
	}
	for _, problem := range resolved.Problems {
		b.recordRejection(name, problem.Cluster, problem.What+" of service "+name.String(), problem.Reason)
	}
	return nil
}

func equalRoutes(a, b lb.Route) bool { return reflect.DeepEqual(a, b) }

// elect assigns a frontend to one of the services that claim it.
func (b *Deriver) elect(txn statedb.WriteTxn, key lb.FrontendKey) error {
	if len(b.claims[key]) == 0 {
		delete(b.claims, key)
		return table.Remove(txn, b.tables.Frontends, table.FrontendKey(lb.Frontend{FrontendKey: key}))
	}
	winner, losers := lb.Elect(b.node.Cluster, b.claims[key])
	if rejected := b.rejected[winner.ServicePort.Service]; len(rejected) > 0 {
		b.refusals.Clear(winner.Cluster, rejectionKey(winner))
		delete(rejected, rejectionID{winner.Cluster, rejectionKey(winner)})
	}
	for _, r := range losers {
		b.rejectFrontend(r.ServicePort.Service, r)
	}
	_, err := table.Put(txn, b.tables.Frontends, winner, table.Equal)
	return err
}

func (b *Deriver) rejectFrontend(name lb.Name, r lb.Refusal) {
	b.recordRejection(name, r.Cluster, rejectionKey(r.Frontend), r.Reason)
}

// recordRejection records a rejection for a service, until the service is derived
// again.
func (b *Deriver) recordRejection(name lb.Name, cluster, key, reason string) {
	b.refusals.Add(cluster, key, errors.New(reason))
	if b.rejected[name] == nil {
		b.rejected[name] = map[rejectionID]struct{}{}
	}
	b.rejected[name][rejectionID{cluster, key}] = struct{}{}
}

func rejectionKey(f lb.Frontend) string {
	return fmt.Sprintf("frontend %s of service %s", f.FrontendKey, f.ServicePort.Service)
}

func equal[T comparable](a, b T) bool { return a == b }
