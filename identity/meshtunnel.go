package identity

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"
)

// MeshTunnelRanges are the CIDRs that contain all mesh tunnel addresses. The
// IPv4 CIDR is the part of 240.0.0.0/4 that chained nodes never use for tunnel
// addresses, because it would correspond to multicast pod IPs.
var MeshTunnelRanges = []netip.Prefix{netip.MustParsePrefix("254.0.0.0/7"), netip.MustParsePrefix("fdca:5fff::/32")}

// MeshTunnelAddress returns the node's alternative tunnel address for a slot,
// which includes the cluster ID. WireGuard distinguishes peers by address, and
// TunnelAddress collides for nodes in different clusters with the same pod
// CIDR.
//
// In IPv4, 16 bits identify the node. They are unique within a cluster that has
// a single pod CIDR at most 65,536 times the size of its smallest node CIDR.
func (n *Node) MeshTunnelAddress(slot uint8) netip.Addr {
	if n.Numbered() && len(n.Families) > 0 && slot < TunnelSlots {
		return n.numberedAddress(n.Families[0], false, slot)
	}
	if len(n.PodCIDRs) == 0 || n.ClusterID == 0 || slot >= TunnelSlots {
		return netip.Addr{}
	}
	pods := n.OwnPodCIDRs()[0].Masked().Addr()
	if pods.Is6() {
		a := MeshTunnelRanges[1].Addr().As16()
		sum := sha256.Sum256(pods.AsSlice())
		a[5], a[15] = byte(n.ClusterID), slot
		copy(a[6:15], sum[:])
		return netip.AddrFrom16(a)
	}
	a := pods.As4()
	// For CIDRs smaller than a /24, the last byte is folded into the highest
	// bits, which are the same throughout the cluster.
	node := uint32(a[1]^a[3])<<8 | uint32(a[2])
	// Count IDs from 0, or the last address would be the broadcast address.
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

// NeedsMeshTunnel reports whether two nodes use mesh tunnel addresses with each other, which
// they do if either has aliases for pods in the other's cluster, or is numbered. The result is
// symmetric. All other tunnels use [Node.TunnelAddress]. n must be the local node.
//
// With two kinds of address, an overlap affects no other tunnel. The cost is two addresses per
// device, and that a tunnel changes its addresses once if CIDRs grow to overlap.
func (n *Node) NeedsMeshTunnel(other *Node) bool {
	return n.Numbered() || other.Numbered() ||
		slices.Contains(n.Aliased, int(other.ClusterID)) || slices.Contains(other.Aliased, int(n.idKnownTo(other)))
}

// OwnPodCIDRs returns the node's real pod CIDRs, without aliases.
func (n *Node) OwnPodCIDRs() []netip.Prefix {
	if n.RealPodCIDRs != nil {
		return n.RealPodCIDRs
	}
	return n.PodCIDRs
}
