// Package handover compares the tables with the state of Cilium's ClusterMesh on this
// node, for "clustermesh migrate mesh". It changes nothing.
package handover

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/datapath/ciliummaps"
	"causeway/identity"
	"causeway/internal/cilium"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/observe/api"
)

const maxExamples = 20

type comparison struct {
	api.Handover
	tables *table.Tables
	read   statedb.ReadTxn
	state  cilium.Handover
	// peers has their real pod CIDRs.
	peers map[string][]netip.Prefix
}

// Compare reads Cilium's maps, and describes the progress towards state.
func Compare(t *table.Tables, cluster string, state cilium.Handover) (*api.Handover, error) {
	c := comparison{
		Cluster: cluster, Stage: state.Stage(), Applied: state.String(),
		tables: t, read: t.DB.ReadTxn(), state: state, peers: map[string][]netip.Prefix{},
	}
	for peer := range t.Peers.Objects(c.read) {
		c.peers[peer.Name] = peer.RealIPs.CIDRs
		if peer.RealIPs.Preferred && len(peer.RealIPs.CIDRs) > 0 {
			c.RealIPs = append(c.RealIPs, peer.Name)
		}
	}
	var services []lb.Service
	global := map[netip.Addr]bool{}
	meshServers := map[netip.Addr]bool{}
	for s := range t.Services.Objects(c.read) {
		if s.Cluster == cluster && s.Name.Name == cilium.MeshService {
			for _, b := range t.BackendsFrom(c.read, cluster, s.Name) {
				meshServers[b.Address] = true
			}
		}
		if s.Cluster == cluster && lb.InClusterMesh(&s) {
			services = append(services, s)
			for _, ip := range s.ClusterIPs {
				global[ip] = true
			}
		}
	}
	theirs, err := ciliummaps.Read(ciliummaps.Dir, func(conn ciliummaps.Connection) bool {
		// With native routing, ClusterMesh's own connections keep their pods' IPs. They
		// last as long as it does, and are opened again if they break.
		if meshServers[conn.To.Addr()] {
			return false
		}
		// One to a local backend counts too: after standby, nothing would keep our
		// connections to that backend off its source port.
		if global[conn.Frontend] && c.isPod(conn.From) {
			return true
		}
		// Cilium's health checks have no pod at either end.
		return c.clusterOf(conn.From) != c.clusterOf(conn.To) && (c.isPod(conn.From) || c.isPod(conn.To))
	})
	if err != nil {
		return nil, err
	}
	for _, s := range services {
		c.addService(&s, theirs.Backends)
	}
	c.addConnections(theirs.Connections)
	return &c.Handover, nil
}

func (c *comparison) clusterOf(a netip.AddrPort) string {
	for name, cidrs := range c.peers {
		if routing.Contains(cidrs, a.Addr()) {
			return name
		}
	}
	return c.Cluster
}

func (c *comparison) isPod(a netip.AddrPort) bool {
	rows := c.tables.Addresses
	key := rows.Key(identity.Address{Cluster: c.clusterOf(a), Prefix: netip.PrefixFrom(a.Addr(), a.Addr().BitLen())})
	row, _, ok := rows.Get(c.read, rows.ByKey(key))
	return ok && !row.Object.Identity.Reserved()
}

func (c *comparison) addService(s *lb.Service, backends map[lb.FrontendKey][]netip.AddrPort) {
	out := api.HandoverService{Name: s.Name.String(), TakenOver: c.state.Covers(s.Name.String())}
	targets := slices.Collect(c.tables.EachTargetOf(c.read, s.Name))
	ips := map[netip.Addr]bool{}
	rows := c.tables.Frontends
	for _, ip := range s.ClusterIPs {
		for _, port := range s.Ports {
			key := lb.FrontendKey{Address: ip, Port: port.Port, Protocol: port.Protocol}
			theirs := slices.Concat(backends[key], backends[lb.FrontendKey{Address: ip, Port: port.Port}])
			var ours []netip.AddrPort
			if row, _, ok := rows.Get(c.read, rows.ByKey(rows.Key(lb.Frontend{FrontendKey: key}))); ok {
				f := row.Object
				status := row.Status().Kind
				if status == table.Pending || status == table.Failed || (!f.ProxyOnly() && f.PolicyOnly == out.TakenOver) {
					c.Applied = ""
				}
				ours = chosen(f, targets)
			}
			for _, b := range ours {
				ips[b.Addr()] = true
			}
			out.OnlyCilium = append(out.OnlyCilium, difference(theirs, ours)...)
			out.OnlyCauseway = append(out.OnlyCauseway, difference(ours, theirs)...)
		}
	}
	out.Backends = len(ips)
	c.Services = append(c.Services, out)
}

// chosen returns the real addresses of the backends that get a frontend's new
// connections. Cilium's maps have only those.
func chosen(f lb.Frontend, targets []lb.Target) []netip.AddrPort {
	var all, preferred []netip.AddrPort
	for _, t := range targets {
		if t.Port != f.ServicePort || t.Quarantined || t.Terminating {
			continue
		}
		at := netip.AddrPortFrom(t.Address, t.Number)
		if t.Real.IsValid() {
			at = netip.AddrPortFrom(t.Real, t.Number)
		}
		all = append(all, at)
		if (f.Affinity == lb.AffinityLocal && t.Local) || (f.Affinity == lb.AffinityRemote && !t.Local) {
			preferred = append(preferred, at)
		}
	}
	if preferred != nil {
		return preferred
	}
	return all
}

func difference(these, others []netip.AddrPort) (only []string) {
	others = slices.SortedFunc(slices.Values(others), netip.AddrPort.Compare)
	for _, b := range these {
		if _, found := slices.BinarySearchFunc(others, b, netip.AddrPort.Compare); !found {
			only = append(only, b.String())
		}
	}
	return only
}

// hostSockets returns those that the routes of the last stage would divert. Cilium tracks
// them only on the server's node.
func (c *comparison) hostSockets() (all []api.HandoverConnection) {
	if c.state.Finished {
		return nil
	}
	sockets, err := datapath.RoutedHostSockets()
	if err != nil {
		c.Incomplete = err.Error()
	}
	for _, s := range sockets {
		if c.clusterOf(s.Remote) != c.Cluster && c.isPod(s.Remote) {
			all = append(all, api.HandoverConnection{From: s.Local, To: s.Remote, UDP: s.UDP, Pinned: true})
		}
	}
	return all
}

func (c *comparison) addConnections(all []ciliummaps.Connection) {
	pods := map[netip.Addr]string{}
	for ep := range c.tables.Endpoints.Objects(c.read) {
		for _, ip := range ep.Addresses() {
			pods[ip] = ep.Namespace + "/" + ep.Name
		}
	}
	var movable []api.HandoverConnection
	pinned := c.hostSockets()
	for _, conn := range all {
		out := api.HandoverConnection{From: conn.From, To: conn.To, Pod: cmp.Or(pods[conn.From.Addr()], pods[conn.To.Addr()])}
		out.Pinned = conn.Translated || !c.isPod(conn.From) || !c.isPod(conn.To)
		if out.Pinned {
			pinned = append(pinned, out)
		} else if !c.state.Finished { // Cilium keeps the entries of those that have moved.
			movable = append(movable, out)
		}
	}

	// A connection can have a host socket, and an entry at each interface that it passes.
	type ends struct {
		from, to netip.AddrPort
		udp      bool
	}
	seen := map[ends]bool{}
	for _, conn := range append(pinned, movable...) {
		key := ends{conn.From, conn.To, conn.UDP}
		if seen[key] {
			continue
		}
		seen[key] = true

		c.Open++
		if conn.Pinned {
			c.Pinned++
		}
		if len(c.Connections) < maxExamples {
			c.Connections = append(c.Connections, conn)
		}
	}
}
