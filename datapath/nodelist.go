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
	bpfNodeModeNODE_PLAIN: identity.TunnelPlain, bpfNodeModeNODE_WIREGUARD: identity.TunnelWireGuard,
	bpfNodeModeNODE_CLOSED: identity.TunnelClosed,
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
