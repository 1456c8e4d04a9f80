package identity

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"causeway/internal/validate"
)

// Path is how the nodes of two clusters reach each other. The zero value means
// PathDirect.
type Path string

// The paths between two clusters.
const (
	PathDirect  Path = "direct"  // at their node IPs
	PathPublic  Path = "public"  // at their public IPs, through 1:1 NAT
	PathTransit Path = "transit" // through transit nodes
)

// Indirect reports whether the peer's node IPs mean nothing in the local
// network. Its nodes then have stand-ins, and all traffic with it is encrypted.
func (p Path) Indirect() bool { return p == PathPublic || p == PathTransit }

// WithPath returns the row of a peer's node, whose pod CIDRs must have their
// aliases already. On an indirect path the node's IP may also be that of a local
// node, of a third cluster's, or of any other machine. So Address becomes a
// stand-in, which is unique here and is routed through the tunnel.
func (n Node) WithPath(p Path) Node {
	if !p.Indirect() {
		return n
	}
	n.Path = p
	n.AddressAliased = true
	n.Address, n.RealAddress, n.OtherAddress = n.substituteAddress(FamilyOf(n.Address)), n.Address, netip.Addr{}
	return n
}

// substituteAddress returns the node's address alias. Without a pod CIDR of the family, it
// is in the cluster's part of MeshTunnelRanges, which then has no tunnel
// addresses of that family.
func (n *Node) substituteAddress(family Family) netip.Addr {
	if a := n.addressAlias(family); a.IsValid() || len(n.PodCIDRs) == 0 {
		return a
	}
	pods := n.OwnPodCIDRs()[0].Masked()
	raw := pods.Addr().As16()
	if family == IPv6 {
		a := MeshTunnelRanges[1].Addr().As16()
		a[5] = byte(n.ClusterID)
		copy(a[12:], raw[12:])
		return netip.AddrFrom16(a)
	}
	// The last 17 bits of the prefix, in which a cluster's node CIDRs differ.
	var host uint32
	for bit := pods.Bits() - 17; bit < pods.Bits(); bit++ {
		host = host<<1 | uint32(raw[bit/8]>>(7-bit%8)&1)
	}
	var a [4]byte
	binary.BigEndian.PutUint32(a[:], 0xfe000000|uint32(n.ClusterID-1)<<17|host)
	return netip.AddrFrom4(a)
}

// OwnAddress returns the IP that the node has on its own network, which is
// Address unless that is a stand-in.
func (n *Node) OwnAddress() netip.Addr {
	if n.RealAddress.IsValid() {
		return n.RealAddress
	}
	return n.Address
}

// Location returns the IP to which this node sends the node's tunnel packets. It
// is invalid on the transit path. A node without a public IP is assumed not to
// be behind NAT.
func (n *Node) Location() netip.Addr {
	switch {
	case n.Path == PathTransit:
		return netip.Addr{}
	case n.Path == PathPublic && n.PublicAddress.IsValid():
		return n.PublicAddress
	}
	return n.OwnAddress()
}

// Location is Node.Location of the tunnel's node.
func (t *Tunnel) Location() netip.Addr {
	n := Node{Address: t.Address, RealAddress: t.RealAddress, PublicAddress: t.PublicAddress, Path: t.Path}
	return n.Location()
}

// CheckPublicAddress verifies that a node's public IP is valid and in the family
// of its node IP, as 1:1 NAT requires.
func CheckPublicAddress(public, address netip.Addr) error {
	if err := validate.Address(public); err != nil {
		return err
	}
	if public.Is4() != address.Is4() {
		return fmt.Errorf("public address %s is not in the same IP family as %s", public, address)
	}
	return nil
}
