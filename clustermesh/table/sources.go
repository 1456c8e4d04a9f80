package table

import (
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/identity"
)

// IsPeersSource reports whether a packet's source may be a node or pod of another cluster than self.
// Outside the tunnel, those have their real IPs. An address of self never is, whatever a peer claims.
// It reads all nodes.
func (t *Tables) IsPeersSource(txn statedb.ReadTxn, self string, ip netip.Addr) (isPeers bool) {
	if _, own := t.entryAt(txn, self, ip); own {
		return false
	}

	for n := range t.Nodes.Objects(txn) {
		switch {
		case n.Cluster == self && isNodesSource(&n, ip):
			return false
		case n.Cluster != self:
			isPeers = isPeers || isNodesSource(&n, ip) || slices.ContainsFunc(n.Ranges, func(a identity.Alias) bool {
				return a.Real.Contains(ip) || a.Local.Contains(ip)
			})
		}
	}
	return isPeers
}

func isNodesSource(n *identity.Node, ip netip.Addr) bool {
	contains := func(p netip.Prefix) bool { return p.Contains(ip) }

	return slices.Contains([]netip.Addr{n.Address, n.RealAddress, n.PublicAddress, n.OtherAddress}, ip) ||
		slices.ContainsFunc(n.PodCIDRs, contains) || slices.ContainsFunc(n.RealPodCIDRs, contains)
}
