package datapath

import (
	"net/netip"
	"slices"

	"causeway/identity"
)

// NodeEntry is a map entry that describes the path to a node.
type NodeEntry struct {
	// At is the entry's key: the node's underlay address or a tunnel address.
	At netip.Addr
	// Node is the node's address on the underlay.
	Node  netip.Addr
	Owner identity.ClusterID
	Mode  identity.TunnelMode
	// Local and Remote are the outer IPs of packets to the node, or zero if none
	// are sent.
	Local, Remote netip.Addr
	// MTU is the path MTU for pod traffic, in bytes.
	MTU int
}

var nodeModes = map[bpfNodeMode]identity.TunnelMode{
	bpfNodeModeNODE_PLAIN:     identity.TunnelPlain,
	bpfNodeModeNODE_WIREGUARD: identity.TunnelWireGuard,
	bpfNodeModeNODE_CLOSED:    identity.TunnelClosed,
}

// EncryptedNodeIPs returns the IPs of peers' nodes to which pods' packets take an encrypted tunnel,
// with their clusters. The result for the local cluster's nodes has no meaning.
func (m *Maps) EncryptedNodeIPs() (ips map[netip.Addr]identity.ClusterID, err error) {
	ips = map[netip.Addr]identity.ClusterID{}
	for _, v := range m.nodes.all(&err) {
		flags := bpfNodeFlag(v.Flags)
		tunneled := flags&bpfNodeFlagNODE_UNPROVEN == 0
		if flags&bpfNodeFlagNODE_RANGES != 0 {
			tunneled = flags&bpfNodeFlagNODE_AT_ADDRESS != 0
		}
		if tunneled && bpfNodeMode(v.Mode) != bpfNodeModeNODE_PLAIN {
			ips[v.Address.addr()] = identity.ClusterID(v.Cluster)
		}
	}
	return ips, err
}

// ListNodes returns all node entries, sorted by address.
func (m *Maps) ListNodes() (entries []NodeEntry, err error) {
	for k, v := range m.nodes.all(&err) {
		e := NodeEntry{
			At: k.Address.addr(), Node: v.Address.addr(), Owner: identity.ClusterID(v.Cluster),
			Mode: nodeModes[bpfNodeMode(v.Mode)], MTU: int(v.Mtu),
		}
		if v.Remote != (bpfIpAddr{}) {
			e.Local, e.Remote = v.Local.addr(), v.Remote.addr()
		}
		entries = append(entries, e)
	}
	slices.SortFunc(entries, func(a, b NodeEntry) int { return a.At.Compare(b.At) })
	return entries, err
}
