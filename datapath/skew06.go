package datapath

import (
	"net/netip"

	"github.com/cilium/ebpf"

	"causeway/identity"
)

// This file keeps the pinned state that only 0.6.0 reads, after a rollback, and what its nodes need.

// flagCopy06 is a usedFlag's own map, such as outside_used. A starting 0.6.0 agent
// overwrites the setting with it, and its programs would then skip the open connections
// of node ports, Gateways and local redirects.
type flagCopy06 struct{ table[uint32, uint32] }

func (c *flagCopy06) write(value uint32) error { return c.put(0, value) }

// bindFlagCopies06 makes the flags write their copies.
func (m *Maps) bindFlagCopies06(all *bpfMaps) {
	m.outsideUsed.copy06.m = all.OutsideUsed
	m.gatewayUsed.copy06.m = all.GatewayUsed
	m.redirectsUsed.copy06.m = all.RedirectsUsed

	m.close = append(m.close, all.OutsideUsed, all.GatewayUsed, all.RedirectsUsed, all.MasqueradeQueue)
}

// sizeMasqueradeQueue06 gives an empty queue the size that 0.6.0 expects. If 0.6.0 finds no
// such pin, it discards the masqueraded connections. spec's masquerading table has its final size.
func sizeMasqueradeQueue06(spec *ebpf.CollectionSpec, pinDir string) error {
	if spec.Maps[bpfMapMasquerades].MaxEntries == 1 {
		spec.Maps[bpfMapMasqueradeQueue].MaxEntries = 1
	}
	return unpinIfDifferent(spec, pinDir, []string{bpfMapMasqueradeQueue})
}

// AnnounceRollback06 has the effect of [Moves.EndConfirmations] on another node, whose agent is down.
// A node of 0.6.0 confirms nothing, and a rollback replaces several agents at once.
func (m *Moves) AnnounceRollback06(podSide netip.Addr) error {
	return m.Announce(podSide, netip.IPv6Unspecified(), identity.Unknown)
}

// nodeFlags06 are set for every node. Without them, 0.6.0's programs would send the gateway
// proxy's packets with the identity world, until its agent has rewritten the node.
const nodeFlags06 = uint8(bpfNodeFlagNODE_GATEWAYS)

// limitFlag06 returns NODE_LIMITED, except for an exempt node. The programs limit that anyway where
// 0.6.0 does: under a scope, and on a joined host.
func limitFlag06(t identity.Tunnel) uint8 {
	if t.Exempt06 {
		return 0
	}
	return uint8(bpfNodeFlagNODE_LIMITED)
}
