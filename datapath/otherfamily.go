package datapath

import (
	"net/netip"

	"causeway/identity"
)

// A peer's pod gets its node's IP at this node's ports, in either family. The address map
// leads only to a node's first address, so a second entry, in an address space of its own,
// leads from there to the other one. See bpf/lib/peer_clients.h.

const otherFamilySpace = 0xfd

func otherFamilyKey(node netip.Addr) bpfAddressKey {
	key := hostPrefixKey(node)
	key.Cluster = otherFamilySpace
	return key
}

// isOtherFamily reports whether a row has the second address of a peer's node.
func (m *AddressMap) isOtherFamily(a identity.Address) bool {
	return a.Identity == identity.RemoteNode && a.ClusterID != m.owner && a.Prefix.IsSingleIP() &&
		a.NodeAddress.IsValid() && a.NodeAddress.Is4() != a.Prefix.Addr().Is4()
}

// putOtherFamily writes a row's second entry, if it has one. The caller holds m.mu.
func (m *AddressMap) putOtherFamily(a identity.Address) error {
	if !m.isOtherFamily(a) {
		return nil
	}

	key := otherFamilyKey(a.NodeAddress)
	m.dropInherited(key)
	return m.t.put(key, bpfAddress{
		Identity: uint32(a.Identity), Owner: uint8(a.ClusterID),
		Kind:      uint8(bpfAddressKindADDRESS_REMOTE),
		PrefixLen: uint8(key.PrefixLen), Tunnel: toIP(a.Prefix.Addr()),
	})
}

// deleteOtherFamily removes it, unless the node has a new address by now. The caller holds m.mu.
func (m *AddressMap) deleteOtherFamily(a identity.Address) error {
	if !m.isOtherFamily(a) {
		return nil
	}

	key := otherFamilyKey(a.NodeAddress)
	value, ok, err := m.t.get(key)
	if !ok || value.Tunnel.addr() != a.Prefix.Addr() {
		return err
	}
	return m.t.del(key)
}
