package services

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/validate"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/policy"
)

const (
	// udpPrefix starts the name of the synthetic service that serves a Gateway's
	// UDP listeners. No Service can have such a name.
	udpPrefix = "gateway:"
	// udpStartupGrace is how long after the agent's start a backend without targets
	// may just not have been read yet, so that its share is not rejected.
	udpStartupGrace = 15 * time.Second
)

// udpGateways tracks the dependencies of Gateways' UDP listeners.
type udpGateways struct {
	listeners map[routing.ID]*routing.Listeners // those with a UDP listener
	routes    map[routing.ID]*routing.Route
	// backends holds the services that each Gateway with a UDP port uses.
	backends map[routing.ID][]lb.Name
	users    map[lb.Name]map[routing.ID]struct{} // the inverse
	dirty    map[routing.ID]struct{}
	// startupEnd is the end of udpStartupGrace, and zero afterwards.
	startupEnd time.Time
	policies   *udpPolicies
}

func newUDPGateways() *udpGateways {
	return &udpGateways{
		listeners: map[routing.ID]*routing.Listeners{}, routes: map[routing.ID]*routing.Route{},
		backends: map[routing.ID][]lb.Name{},
		users:    map[lb.Name]map[routing.ID]struct{}{}, dirty: map[routing.ID]struct{}{},
		startupEnd: time.Now().Add(udpStartupGrace), policies: newUDPPolicies(),
	}
}

func (u *udpGateways) onGateway(_ statedb.ReadTxn, g *routing.Gateway, _ bool) error {
	if _, known := u.backends[g.ID]; known || g.Serves(l4.UDP) {
		u.dirty[g.ID] = struct{}{}
	}
	return nil
}

func (u *udpGateways) onListeners(_ statedb.ReadTxn, l *routing.Listeners, gone bool) error {
	if old := u.listeners[l.ID]; old != nil {
		u.dirty[old.Gateway] = struct{}{}
		delete(u.listeners, l.ID)
	}
	if !gone && l.Serves(routing.UDP) {
		u.listeners[l.ID] = l
		u.dirty[l.Gateway] = struct{}{}
	}
	return nil
}

func (u *udpGateways) onRoute(r *routing.Route, gone bool) {
	if r.Protocol() != l4.UDP {
		return
	}

	for _, version := range []*routing.Route{cmp.Or(u.routes[r.ID], r), r} {
		for _, p := range version.Parents {
			if l := u.listeners[p.Listener.Of]; l != nil {
				u.dirty[l.Gateway] = struct{}{}
			}
		}
	}

	u.routes[r.ID] = r
	if gone {
		delete(u.routes, r.ID)
	}
}

// onTarget notes a change to one of a port's targets.
func (u *udpGateways) onTarget(port lb.PortKey) {
	if port.Protocol == l4.UDP {
		u.onService(port.Service)
	}
}

// onService notes a change to a service.
func (u *udpGateways) onService(name lb.Name) {
	for id := range u.users[name] {
		u.dirty[id] = struct{}{}
	}
}

// markAll marks every Gateway with a UDP port.
func (u *udpGateways) markAll() {
	for id := range u.backends {
		u.dirty[id] = struct{}{}
	}
}

// expire ends udpStartupGrace. It returns when to call it again, or the zero time.
func (u *udpGateways) expire(now time.Time) time.Time {
	if !u.startupEnd.IsZero() && !u.startupEnd.After(now) {
		u.startupEnd = time.Time{}
		u.markAll()
	}
	return u.startupEnd
}

// setBackends replaces the services that a Gateway uses. Nil forgets the Gateway.
func (u *udpGateways) setBackends(id routing.ID, services []lb.Name) {
	for _, name := range u.backends[id] {
		delete(u.users[name], id)
		if len(u.users[name]) == 0 {
			delete(u.users, name)
		}
	}

	u.backends[id] = services
	if services == nil {
		delete(u.backends, id)
	}

	for _, name := range services {
		if u.users[name] == nil {
			u.users[name] = map[routing.ID]struct{}{}
		}
		u.users[name][id] = struct{}{}
	}
}

// backendsAt returns the backends of the oldest route on a Gateway's port. A
// listener with an access control has none, because no proxy sees its packets.
func (u *udpGateways) backendsAt(gateway routing.ID, port uint16) []routing.Backend {
	attached := func(p routing.Parent) bool {
		list := u.listeners[p.Listener.Of]
		return list != nil && list.Gateway == gateway &&
			slices.ContainsFunc(list.Listeners, func(l routing.Listener) bool {
				return l.Name == p.Listener.Name && l.Protocol == routing.UDP && l.Port == port && !l.Restricts()
			})
	}
	var oldest *routing.Route
	for _, r := range u.routes {
		if slices.ContainsFunc(r.Parents, attached) &&
			(oldest == nil ||
				cmp.Or(cmp.Compare(r.Created, oldest.Created), cmp.Compare(r.ID.String(), oldest.ID.String())) < 0) {
			oldest = r
		}
	}

	if oldest == nil || len(oldest.Rules) == 0 || oldest.Rules[0].Closed != nil {
		return nil
	}
	return oldest.Rules[0].Backends
}

func isUDPGateway(service lb.Name) bool { return strings.HasPrefix(service.Name, udpPrefix) }

// udpWriter derives a synthetic service from each Gateway's UDP listeners.
type udpWriter struct {
	tables    *table.Tables
	node      *identity.Node
	udp       *udpGateways
	views     *viewer
	frontends *frontendWriter
	targets   *targetWriter
}

// syncUDPGateway writes the frontends and targets of a Gateway's UDP ports. It
// costs as much as their backends have targets.
func (w *udpWriter) syncUDPGateway(txn statedb.WriteTxn, id routing.ID) error {
	t := w.tables
	name := lb.Name{Namespace: id.Namespace, Name: udpPrefix + id.Name}
	var resolved lb.Resolution
	var targets []lb.Target
	var used []lb.Name
	row, _, exists := t.Gateways.Get(txn, t.Gateways.ByKey(id.String()))
	if exists && row.Object.Serves(l4.UDP) {
		used = []lb.Name{}
	}
	policies := w.udp.policies.current.Load()
	if used != nil && policies != nil {
		resolved.Frontends = w.udpFrontends(row.Object, name)
	}

	var closed []uint64
	excluded := map[lb.PortKey]lb.ClusterSet{}
	for i := range resolved.Frontends {
		f := &resolved.Frontends[i]
		done := false
		f.Excluded, done = excluded[f.ServicePort]
		if done {
			continue
		}
		number, _ := strconv.ParseUint(f.ServicePort.Port, 10, 16)
		backends := w.udp.backendsAt(id, uint16(number))
		if len(backends) > 0 && !policy.AdmitsGatewayUDP(*policies, uint16(number)) {
			backends = nil
			closed = append(closed, number)
		}

		var views []lb.ServiceView
		for _, backend := range backends {
			used, views = append(used, backend.Service), append(views, w.views.fullView(txn, backend.Service))
		}
		f.Excluded = lb.Excluded(views...)
		excluded[f.ServicePort] = f.Excluded
		targets = append(targets, lb.WeightedTargets(f.ServicePort,
			w.udpShares(txn, backends, f.ServicePort.Family))...)
	}

	w.udp.setBackends(id, used)
	if err := w.frontends.syncFrontends(txn, name, resolved); err != nil {
		return err
	}
	for _, port := range closed {
		w.frontends.recordRejection(name, w.node.Cluster, fmt.Sprintf("UDP port %d of %s", port, id), closedByPolicy)
	}
	return w.targets.replaceTargets(txn, name, targets)
}

const closedByPolicy = "a policy that selects gateways admits only some clients, which cannot be enforced for UDP: " +
	"allow the port from the entity all, and use causeway.io/source-ranges"

// podsHaveFamilyOf reports whether a backend can have an address's IP family. Nodes
// of a single-stack cluster often have addresses of both.
func (w *udpWriter) podsHaveFamilyOf(ip netip.Addr) bool {
	sides := w.node.PodSides()
	return len(sides) == 0 || slices.ContainsFunc(sides, func(a netip.Addr) bool {
		return a.Is4() == ip.Is4()
	})
}

// udpFrontends returns the frontends of a Gateway's UDP ports.
func (w *udpWriter) udpFrontends(g *routing.Gateway, name lb.Name) (frontends []lb.Frontend) {
	add := func(ip netip.Addr, number uint16, p routing.Port) {
		f := lb.Frontend{
			Address: ip, Port: number, Protocol: l4.UDP,
			ServicePort: lb.PortKey{
				Service: name, Port: strconv.Itoa(int(p.Number)), Protocol: l4.UDP,
				Family: lb.FamilyOf(ip),
			},
			Cluster: w.node.Cluster, ClusterID: uint8(w.node.ClusterID), Affinity: lb.AffinityNone,
		}
		if number == 0 || validate.Address(ip) != nil {
			return
		}
		frontends = append(frontends, f)
		if slices.Contains(g.ClusterIPs, ip) {
			return
		}
		f.Outside = true
		if len(g.SourceRanges) > 0 {
			f.Sources = lb.NewSources(slices.DeleteFunc(slices.Clone(g.SourceRanges), func(r netip.Prefix) bool {
				return r.Addr().Is4() != ip.Is4()
			}))
		}
		frontends = append(frontends, f)
	}
	for _, p := range g.Ports {
		if p.Protocol != l4.UDP {
			continue
		}
		for _, ip := range g.Addresses {
			add(ip, p.Number, p)
		}
		for _, ip := range *w.views.addresses.Load() {
			if !w.podsHaveFamilyOf(ip) {
				continue
			}
			add(ip, p.NodePort, p)
			if g.OnNodes {
				add(ip, p.Number, p)
			}
		}
	}
	return frontends
}

// udpShares returns the backends' weights with their targets of one family.
func (w *udpWriter) udpShares(
	txn statedb.ReadTxn, backends []routing.Backend, family lb.Family,
) (shares []lb.Share) {
	for _, backend := range backends {
		share := lb.Share{Weight: backend.Weight}
		view := w.views.fullView(txn, backend.Service)
		usable := backend.Invalid == "" && !view.Restricts(backend.Port)
		if usable {
			share.Affinity, share.Split = view.RoutedAffinity(), view.SplitOf(backend.Key(l4.UDP, family))
			for target := range w.tables.EachTargetOf(txn, backend.Service) {
				if target.Port == backend.Key(l4.UDP, family) {
					share.Targets = append(share.Targets, target)
				}
			}
		}
		if len(share.Targets) == 0 && usable && !w.udp.startupEnd.IsZero() {
			continue
		}
		shares = append(shares, share)
	}
	return shares
}
