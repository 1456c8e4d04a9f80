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
	claimed map[lb.Name][]lb.FrontendKey
	refused map[lb.Name]map[refusedKey]struct{}
	// standings covers the ports that have a target that is not down.
	standings map[lb.PortKey]*standing
	// hints counts the topology hints of the local cluster's ready targets, by
	// port. near holds the ports for which hints select a subset, and turned
	// the services for which that selection has changed.
	hints  map[lb.PortKey]*lb.HintCount
	near   map[lb.PortKey]lb.Near
	turned map[lb.Name]struct{}
	// zone is the node's topology zone.
	zone atomic.Pointer[string]

	// addresses are the node addresses that serve node ports.
	addresses atomic.Pointer[[]netip.Addr]

	// reserved holds the agent's own TCP listeners that no service may take over.
	reserved []netip.AddrPort

	policyFrontends atomic.Bool
	globalL7        bool
	shadowL7        bool

	// uses and udp track how gateway rows use services.
	uses *uses
	udp  *udpGateways

	clusters *clusters

	follow *table.Follow
	// recheck is signaled to derive all services again, and reguard to derive
	// only their frontends. unguarded is set until the latter is done.
	recheck, reguard chan struct{}
	unguarded        bool
	// down has the nodes that may have a target with NodeDown.
	down map[identity.NodeName]struct{}
	// Changes since the last step: whole services, single backends, and nodes
	// whose quarantine may have changed.
	dirty map[lb.Name]struct{}
	moved []lb.Backend
	lives []identity.NodeName
}

// refusedKey identifies one of a service's rejections in refusals.
type refusedKey struct{ cluster, key string }

// New returns a Deriver for a node. guard rejects addresses that services must
// not use, and refusals records the rejections.
func New(tables *table.Tables, node identity.Node, guard lb.Guard, refusals *table.Refusals) *Deriver {
	b := &Deriver{
		tables: tables, node: node, guard: guard, refusals: refusals,
		claims: map[lb.FrontendKey][]lb.Frontend{}, claimed: map[lb.Name][]lb.FrontendKey{},
		refused:   map[lb.Name]map[refusedKey]struct{}{},
		standings: map[lb.PortKey]*standing{}, hints: map[lb.PortKey]*lb.HintCount{}, near: map[lb.PortKey]lb.Near{},
		turned:  map[lb.Name]struct{}{},
		recheck: make(chan struct{}, 1), reguard: make(chan struct{}, 1), down: map[identity.NodeName]struct{}{},
		dirty: map[lb.Name]struct{}{}, uses: newUses(), udp: newUDPGateways(), clusters: newClusters(),
	}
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

// EnableGlobalL7 sets lb.ServiceView.GlobalL7. Call it before Run.
func (b *Deriver) EnableGlobalL7() { b.globalL7 = true }

// SetPolicyFrontends sets lb.ServiceView.PolicyFrontends. It never blocks.
func (b *Deriver) SetPolicyFrontends(needed bool) {
	if b.policyFrontends.Swap(needed) != needed {
		b.Recheck()
	}
}

// After runs f once all rows currently in the tables have been processed.
func (b *Deriver) After(ctx context.Context, f func()) { b.follow.After(ctx, f) }

// Recheck schedules re-evaluation of all services and their backends. It never
// blocks.
func (b *Deriver) Recheck() { signal(b.recheck) }

// RecheckAddresses schedules re-evaluation of all frontends after the guard's
// inputs change. Its cost does not depend on the backends. It never blocks.
func (b *Deriver) RecheckAddresses() { signal(b.reguard) }

func signal(tokens chan struct{}) {
	select {
	case tokens <- struct{}{}:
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
			for row := range t.Services.All(read) {
				b.dirty[row.Object.Name] = struct{}{}
			}
			b.udp.all()
			return nil
		}),
		table.When(func() <-chan struct{} { return b.reguard }, func(statedb.ReadTxn) error {
			b.unguarded = true
			b.udp.all()
			return nil
		}),
		table.Each(t.Gateways, b.udp.gateway),
		table.Each(t.GatewayListeners, b.udp.listenerList),
		table.Each(t.GatewayRoutes, b.gatewayRoute),
		table.Each(t.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			b.dirty[s.Name] = struct{}{}
			return nil
		}),
		table.Each(t.Drains, b.drain),
		table.When(func() <-chan struct{} { return b.clusters.released }, b.release),
		table.Each(t.Reaches, b.reach),
		table.Each(t.Nodes, func(read statedb.ReadTxn, n identity.Node, _ bool) error {
			b.servicesAt(read, n.Address)
			return nil
		}),
		table.Each(t.Backends, func(_ statedb.ReadTxn, backend lb.Backend, _ bool) error {
			if _, whole := b.dirty[backend.Service]; !whole {
				b.moved = append(b.moved, backend)
			}
			return nil
		}),
		table.Each(t.Liveness, func(_ statedb.ReadTxn, l identity.Liveness, _ bool) error {
			b.lives = append(b.lives, l.NodeName())
			return nil
		}),
		table.Each(t.Peers, func(read statedb.ReadTxn, p table.Peer, gone bool) error {
			b.peer(p, gone)
			b.lives = b.nodesOf(read, p.Name, b.lives)
			return nil
		}),
	)
}

// Run keeps the derived tables up to date until ctx is done.
func (b *Deriver) Run(ctx context.Context) error { return b.follow.Run(ctx, b.step) }

// step updates the derived tables after a batch of changes.
func (b *Deriver) step(read statedb.ReadTxn) (again time.Time, err error) {
	now := time.Now()
	again = b.uses.expire(now, b.dirty)
	if next := b.udp.expire(now); again.IsZero() || !next.IsZero() && next.Before(again) {
		again = next
	}
	if len(b.dirty) == 0 && len(b.moved) == 0 && len(b.lives) == 0 && len(b.udp.dirty) == 0 && !b.unguarded {
		return again, nil
	}
	t := b.tables
	txn := t.DB.WriteTxn(t.Frontends, t.Routes, t.RoutedPorts, t.Targets)
	defer txn.Abort()
	// In key order, which fills the tables' pages in a full sync.
	for _, name := range slices.SortedFunc(maps.Keys(b.dirty), compareNames) {
		if err := b.service(txn, name); err != nil {
			return again, err
		}
	}
	if err := b.guardAgain(read, txn); err != nil {
		return again, err
	}
	for _, backend := range b.moved {
		if err := b.backend(txn, backend); err != nil {
			return again, err
		}
	}
	for _, node := range b.lives {
		if err := b.quarantine(txn, node); err != nil {
			return again, err
		}
	}
	if err := b.turn(txn); err != nil {
		return again, err
	}
	for id := range b.udp.dirty {
		if err := b.udpGateway(txn, id); err != nil {
			return again, err
		}
	}
	txn.Commit()
	b.dirty = map[lb.Name]struct{}{} // a cleared map would keep the size of a full sync
	clear(b.udp.dirty)
	b.moved, b.lives = nil, nil
	return again, nil
}

// guardAgain updates the frontends of the services that step has not derived, if
// RecheckAddresses was called. It uses the inputs' snapshot, because txn may have
// a newer service, whose frontends must not come before its targets.
func (b *Deriver) guardAgain(read statedb.ReadTxn, txn statedb.WriteTxn) error {
	if !b.unguarded {
		return nil
	}
	b.unguarded = false
	done := maps.Clone(b.dirty)
	for service := range b.tables.Services.Objects(read) {
		if _, ok := done[service.Name]; ok {
			continue
		}
		done[service.Name] = struct{}{}
		if err := b.lead(txn, service.Name, b.nearView(read, service.Name)); err != nil {
			return err
		}
	}
	return nil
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

// quarantine updates the targets on a node to match its liveness. Its cost is
// proportional to the node's backends, regardless of the size of their
// services.
func (b *Deriver) quarantine(txn statedb.WriteTxn, node identity.NodeName) error {
	down := b.tables.Quarantined(txn, node)
	if _, was := b.down[node]; !down && !was {
		return nil
	}
	if !down {
		delete(b.down, node)
	}
	for _, row := range b.tables.TargetsAt(txn, node) {
		if row.Object.NodeDown == down || isUDPGateway(row.Object.Port.Service) {
			continue
		}
		if err := b.putTarget(txn, row.Object, down); err != nil {
			return err
		}
	}
	return nil
}

// putTargets writes the targets of backends, which are grouped by cluster and
// address, and returns their keys.
//
// A local EndpointSlice may list a pod that a peer exports too. The peer's entry
// wins, because it names the node whose failure takes the pod out of service.
func (b *Deriver) putTargets(
	txn statedb.WriteTxn, view lb.ServiceView, backends []lb.Backend,
) (map[string]struct{}, error) {
	want := map[string]struct{}{}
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
				down := b.tables.Quarantined(txn, identity.NodeName{Cluster: target.Cluster, Node: target.Node})
				if err := b.putTarget(txn, target, down); err != nil {
					return nil, err
				}
			}
		}
	}
	return want, nil
}

// servicesAt marks the services that claim an address as dirty.
func (b *Deriver) servicesAt(read statedb.ReadTxn, ip netip.Addr) {
	for service := range b.tables.ServicesAt(read, ip) {
		b.dirty[service.Name] = struct{}{}
	}
}

// View returns this node's view of a service.
func (b *Deriver) View(txn statedb.ReadTxn, name lb.Name) lb.ServiceView {
	return lb.ServiceView{
		Self: b.node.Cluster, SelfID: uint8(b.node.ClusterID), Node: b.node.Name, NodeAddresses: *b.addresses.Load(),
		GlobalOnly: b.node.Chained,
		Declared:   b.tables.ServicesNamed(txn, name), PolicyFrontends: b.policyFrontends.Load(), GlobalL7: b.globalL7,
	}
}

// service updates all derived rows of a service.
func (b *Deriver) service(txn statedb.WriteTxn, name lb.Name) error {
	t := b.tables
	view := b.nearView(txn, name)
	if err := b.lead(txn, name, view); err != nil {
		return err
	}
	want, err := b.putTargets(txn, view, t.BackendsOf(txn, name))
	if err != nil {
		return err
	}
	return b.dropTargets(txn, t.TargetsOf(txn, name), want)
}

// lead updates the rows that lead to a service's targets: frontends, routed
// ports and routes.
func (b *Deriver) lead(txn statedb.WriteTxn, name lb.Name, view lb.ServiceView) error {
	resolved := lb.Resolve(view, b.guard)
	b.clusters.follow(name, resolved)
	if b.shadowL7 {
		resolved.Frontends = withShadows(resolved.Frontends)
	}
	if err := b.frontends(txn, name, resolved); err != nil {
		return err
	}
	if err := b.routedPorts(txn, name, resolved.Routed); err != nil {
		return err
	}
	return b.routes(txn, name, resolved)
}

// backend updates the targets at the address of a changed or deleted backend.
func (b *Deriver) backend(txn statedb.WriteTxn, backend lb.Backend) error {
	t := b.tables
	view := b.nearView(txn, backend.Service)
	var all []lb.Backend
	for _, declared := range view.Declared {
		in := backend
		in.Cluster = declared.Cluster
		all = append(all, t.BackendsAt(txn, in)...)
	}
	want, err := b.putTargets(txn, view, all)
	if err != nil {
		return err
	}
	return b.dropTargets(txn, t.TargetsOfBackend(txn, backend), want)
}

// dropTargets deletes the targets that are not wanted.
func (b *Deriver) dropTargets(txn statedb.WriteTxn, have []*table.Row[lb.Target], want map[string]struct{}) error {
	for _, row := range have {
		if _, ok := want[table.TargetKey(row.Object)]; ok {
			continue
		}
		if err := b.dropTarget(txn, row); err != nil {
			return err
		}
	}
	return nil
}

// frontends updates a service's frontends. If several services claim an
// address, lb.Elect chooses one, and another takes over when that one is gone.
func (b *Deriver) frontends(txn statedb.WriteTxn, name lb.Name, resolved lb.Resolution) error {
	for r := range b.refused[name] {
		b.refusals.Clear(r.cluster, r.key)
	}
	delete(b.refused, name)
	touched := map[lb.FrontendKey]struct{}{}
	for _, key := range b.claimed[name] {
		b.unclaim(key, name)
		touched[key] = struct{}{}
	}
	delete(b.claimed, name)

	for _, r := range resolved.Refused {
		b.refuse(name, r)
	}
	for _, frontend := range resolved.Frontends {
		key := frontend.FrontendKey
		if key.Protocol == lb.TCP && slices.Contains(b.reserved, netip.AddrPortFrom(key.Address, key.Port)) {
			b.refuse(name, lb.Refusal{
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

// routes updates the L7 routes of a service's ports.
func (b *Deriver) routes(txn statedb.WriteTxn, name lb.Name, resolved lb.Resolution) error {
	t := b.tables
	want := map[string]struct{}{}
	for _, route := range resolved.Routes {
		want[t.Routes.Key(route)] = struct{}{}
		if _, err := table.Put(txn, t.Routes, route, sameRoute); err != nil {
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
		b.remember(name, problem.Cluster, problem.What+" of service "+name.String(), problem.Reason)
	}
	return nil
}

func sameRoute(a, b lb.Route) bool { return reflect.DeepEqual(a, b) }

// elect assigns a frontend to one of the services that claim it.
func (b *Deriver) elect(txn statedb.WriteTxn, key lb.FrontendKey) error {
	if len(b.claims[key]) == 0 {
		delete(b.claims, key)
		return table.Remove(txn, b.tables.Frontends, table.FrontendKey(lb.Frontend{FrontendKey: key}))
	}
	winner, losers := lb.Elect(b.node.Cluster, b.claims[key])
	b.refusals.Clear(winner.Cluster, refusalKey(winner))
	delete(b.refused[winner.ServicePort.Service], refusedKey{winner.Cluster, refusalKey(winner)})
	for _, r := range losers {
		b.refuse(r.ServicePort.Service, r)
	}
	_, err := table.Put(txn, b.tables.Frontends, winner, table.Equal)
	return err
}

func (b *Deriver) refuse(name lb.Name, r lb.Refusal) {
	b.remember(name, r.Cluster, refusalKey(r.Frontend), r.Reason)
}

// remember records a rejection for a service, until the service is derived
// again.
func (b *Deriver) remember(name lb.Name, cluster, key, reason string) {
	b.refusals.Add(cluster, key, errors.New(reason))
	if b.refused[name] == nil {
		b.refused[name] = map[refusedKey]struct{}{}
	}
	b.refused[name][refusedKey{cluster, key}] = struct{}{}
}

func refusalKey(f lb.Frontend) string {
	return fmt.Sprintf("frontend %s of service %s", f.FrontendKey, f.ServicePort.Service)
}

func same[T comparable](a, b T) bool { return a == b }
