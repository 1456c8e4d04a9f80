package identity

import (
	"cmp"
	"encoding/binary"
	"net/netip"
)

// IDAlias describes a peering in which a cluster's ID is already in use on the
// other side. That side then knows the cluster by an alias ID, so no cluster has
// to change its ID. Tables, BPF maps and the peer's record hold a peer's local ID:
// its alias if it has one. The zero value means that neither cluster has an alias.
// The alias belongs to one peering, so other peers take no part. A cluster's peers and its own
// aliases share its 254 other IDs.
type IDAlias struct {
	// Real is the peer's own ID, if this cluster knows it by an alias.
	Real ClusterID `json:"real,omitempty"`
	// KnownAs is the peer's alias for this cluster, if it has one. No peer has it
	// as its local ID, because this cluster's tunnel addresses derive from it.
	KnownAs ClusterID `json:"knownAs,omitempty"`
}

// Import translates an ID in an entry of the peer whose local ID is given. It swaps
// the real and the local ID, so an entry with any ID but the real one still fails
// the ownership checks.
func (a IDAlias) Import(id, local ClusterID) ClusterID {
	switch {
	case a.Real == 0:
		return id
	case id == a.Real:
		return local
	case id == local:
		return a.Real
	}
	return id
}

// InCluster returns the identity with its cluster ID replaced. A reserved identity
// is unchanged, and so is any identity if id is 0.
func (n Number) InCluster(id ClusterID) Number {
	if id == 0 || !n.Valid() {
		return n
	}
	return Compose(id, uint16(n))
}

// AddressInCluster returns an address in MeshTunnelRanges with its cluster ID
// replaced. Other addresses are unchanged, and so is any address if id is 0.
func AddressInCluster(a netip.Addr, id ClusterID) netip.Addr {
	switch {
	case id == 0:
	case MeshTunnelRanges[0].Contains(a):
		raw := a.As4()
		binary.BigEndian.PutUint32(raw[:], binary.BigEndian.Uint32(raw[:])&^(0xff<<17)|uint32(id-1)<<17)
		return netip.AddrFrom4(raw)
	case MeshTunnelRanges[1].Contains(a):
		raw := a.As16()
		raw[5] = byte(id)
		return netip.AddrFrom16(raw)
	}
	return a
}

// LocalEnd returns the address of the local node self in the tunnel, for a slot.
func (t *Tunnel) LocalEnd(self *Node, slot uint8) netip.Addr {
	if !t.Mesh {
		return self.TunnelAddress(slot)
	}
	return AddressInCluster(self.MeshTunnelAddress(slot), t.IDAlias.KnownAs)
}

// PodSideAliases returns the aliases of a numbered node's pod-side addresses, which
// contain its cluster's ID. There are none unless that ID has an alias.
func (t *Tunnel) PodSideAliases() (aliases Aliases) {
	if t.Number == 0 || t.IDAlias.Real == 0 {
		return nil
	}
	for _, local := range t.PodSides() {
		aliases = append(aliases, Alias{
			Real:  netip.PrefixFrom(AddressInCluster(local, t.IDAlias.Real), local.BitLen()),
			Local: netip.PrefixFrom(local, local.BitLen()),
		})
	}
	return aliases
}

// idKnownTo returns the ID by which another node knows the cluster of n, the local node.
func (n *Node) idKnownTo(other *Node) ClusterID { return cmp.Or(other.IDAlias.KnownAs, n.ClusterID) }
