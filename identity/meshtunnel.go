package identity

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"
)

// MeshTunnelRanges hold all mesh tunnel addresses. That of IPv4 is the part of
// 240.0.0.0/4 in which no chained node has a tunnel address: its pods would have
// multicast addresses.
var MeshTunnelRanges = []netip.Prefix{netip.MustParsePrefix("254.0.0.0/7"), netip.MustParsePrefix("fdca:5fff::/32")}

// MeshTunnelAddress returns the node's second tunnel address of a slot, which has
// its cluster's ID in it. WireGuard tells peers apart by their addresses, and
// TunnelAddress is the same for nodes of two clusters that have one pod range.
//
// Of IPv4 there are 16 bits for the node. They differ for all nodes of a cluster
// whose pods are in one range with room for at most 65,536 of its smallest nodes.
func (n *Node) MeshTunnelAddress(slot uint8) netip.Addr {
	if len(n.PodCIDRs) == 0 || n.ClusterID == 0 || slot >= TunnelSlots {
		return netip.Addr{}
	}
	pods := n.OwnPodCIDRs()[0].Masked().Addr()
	if pods.Is6() {
		a, sum := MeshTunnelRanges[1].Addr().As16(), sha256.Sum256(pods.AsSlice())
		a[5], a[15] = byte(n.ClusterID), slot
		copy(a[6:15], sum[:])
		return netip.AddrFrom16(a)
	}
	a := pods.As4()
	// What ranges smaller than a /24 have in their last byte takes the place of
	// the highest bits, which are the same in all of the cluster.
	node := uint32(a[1]^a[3])<<8 | uint32(a[2])
	// IDs count from 0 here, or the last address would be the broadcast address.
	binary.BigEndian.PutUint32(a[:], 0xfe000000|uint32(n.ClusterID-1)<<17|node<<1|uint32(slot))
	return netip.AddrFrom4(a)
}

// TunnelEnd returns MeshTunnelAddress if mesh is set, and otherwise TunnelAddress.
func (n *Node) TunnelEnd(slot uint8, mesh bool) netip.Addr {
	if mesh {
		return n.MeshTunnelAddress(slot)
	}
	return n.TunnelAddress(slot)
}

// NeedsMeshTunnel tells whether two nodes use their mesh tunnel addresses with each
// other: if one knows pods of the other's cluster by local names. Both come to the
// same answer. All other tunnels stay as agents of earlier releases have them.
func (n *Node) NeedsMeshTunnel(other *Node) bool {
	return slices.Contains(n.Aliased, int(other.ClusterID)) || slices.Contains(other.Aliased, int(n.ClusterID))
}

// OwnPodCIDRs returns the node's pod ranges as the node itself calls them.
func (n *Node) OwnPodCIDRs() []netip.Prefix {
	if n.RealPodCIDRs != nil {
		return n.RealPodCIDRs
	}
	return n.PodCIDRs
}
