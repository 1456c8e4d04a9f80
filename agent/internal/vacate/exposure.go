package vacate

import (
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// Backends count while their node is unknown, as after a start without etcd. They are
// unreachable then, so the entries that make them reachable wait until they are judged.

// exposesBackend reports whether an entry leads to a target that may be another pod's.
// Admit protects this node's own pods.
func (g *Guard) exposesBackend(a identity.Address) bool {
	// A node's own IP never passes to a pod.
	if a.Local || (a.Identity.Reserved() && a.Identity != identity.Unknown) {
		return false
	}

	read := g.cfg.Tables.DB.ReadTxn()
	stale := g.staleIPs(read, a)
	remains := len(stale) > 0 && (!g.isFlushed() || slices.ContainsFunc(stale, g.cfg.Inherited.InheritedAt))
	return remains || g.awaitsCensus(read, a, true) || len(g.unreachedIPs(a.Prefix)) > 0
}

// unreachedIPs returns the IPs of the previous agent's backends in a prefix that has no entry
// yet. No slice may list them any longer, so the tables cannot tell that they are stale.
func (g *Guard) unreachedIPs(p netip.Prefix) []netip.Addr {
	switch {
	case p.IsSingleIP() && !g.cfg.Inherited.InheritedAt(p.Addr()), g.cfg.Addresses.Has(p):
		return nil
	case p.IsSingleIP():
		return []netip.Addr{p.Addr()}
	}
	return g.cfg.Inherited.InheritedIn(p)
}

func (g *Guard) hasStale() bool {
	t := g.cfg.Tables
	for range t.Stale.Objects(t.DB.ReadTxn()) {
		return true
	}
	return false
}

// staleIPs returns the IPs of the stale backends that an entry covers.
func (g *Guard) staleIPs(read statedb.ReadTxn, a identity.Address) (ips []netip.Addr) {
	t := g.cfg.Tables
	switch {
	case !t.HasStaleIn(read, a.Cluster, a.Prefix):
		return nil
	case a.Prefix.IsSingleIP():
		return []netip.Addr{a.Prefix.Addr()}
	}

	for _, s := range t.StaleOn(read, identity.NodeName{Cluster: a.Cluster, Node: a.Node}) {
		if a.Prefix.Contains(s.Address) {
			ips = append(ips, s.Address)
		}
	}
	return ips
}

// awaitsCensus reports whether a node's CIDR, whose entry matches any pod, has a target
// whose own entry the node may still be about to publish. With patient, that includes
// the targets that are not derived yet.
func (g *Guard) awaitsCensus(read statedb.ReadTxn, cidr identity.Address, patient bool) bool {
	if cidr.Prefix.IsSingleIP() {
		return false
	}
	t := g.cfg.Tables
	node := identity.NodeName{Cluster: cidr.Cluster, Node: cidr.Node}
	if _, _, complete := t.Censuses.Get(read, t.Censuses.ByKey(node.String())); complete {
		return false
	}

	// Until then, the kernel may have targets that the table lacks.
	if patient && !g.cfg.Derived(cidr.ClusterID) {
		return true
	}
	return slices.ContainsFunc(t.TargetsAt(read, node), func(row *table.Row[lb.Target]) bool {
		ip := row.Object.Address
		key := t.Addresses.Key(identity.Address{Cluster: cidr.Cluster, Prefix: netip.PrefixFrom(ip, ip.BitLen())})
		_, _, has := t.Addresses.Get(read, t.Addresses.ByKey(key))
		return !has && cidr.Prefix.Contains(ip) && (patient || g.needsEntry(read, row.Object))
	})
}

// needsEntry reports whether a target is a pod that is served only with an address entry.
// In chained mode, this cluster's pods may run without being attached.
func (g *Guard) needsEntry(read statedb.ReadTxn, target lb.Target) bool {
	return !(target.Local && g.cfg.Chained) && g.isPod(read, target)
}

func (g *Guard) isPod(read statedb.ReadTxn, target lb.Target) bool {
	return slices.ContainsFunc(g.backendsOf(read, target), func(b lb.Backend) bool { return b.Endpoint != "" })
}

func (g *Guard) backendsOf(read statedb.ReadTxn, target lb.Target) []lb.Backend {
	return g.cfg.Tables.BackendsAt(read, lb.Backend{Service: target.Source(), Cluster: target.Cluster, Address: target.Address})
}
