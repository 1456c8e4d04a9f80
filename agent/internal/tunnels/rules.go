package tunnels

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
)

// slotPair holds the key slots at the two ends of a tunnel.
type slotPair struct{ local, remote uint8 }

// tunnelRules holds the inputs for deriving all tunnels. It is a value with
// pure methods.
type tunnelRules struct {
	self identity.Node
	mode identity.Encryption
	// slots lists this node's key slots, starting with the one that tunnels
	// should use. It is empty without a WireGuard device.
	slots []uint8
	// missing explains why there is no WireGuard device.
	missing string
	mtu     MTUs
}

// MTUs holds the underlay MTU and the pod MTU for each encapsulation, in bytes.
// Transit also leaves room for the header of a transit frame.
type MTUs struct{ Underlay, Plain, Encrypted, Transit int }

// Of returns the pod interface MTU for an encryption mode, which is the largest
// MTU that the mode needs.
func (m MTUs) Of(mode identity.Encryption) int {
	if mode == identity.EncryptAll {
		return m.Encrypted
	}
	return m.Plain
}

// between returns the MTU of packets to other clusters.
func (m MTUs) between(mode identity.Encryption) int {
	if mode.Covers(false) {
		return m.Encrypted
	}
	return m.Plain
}

// indirect returns the largest pod packet for a node on an indirect path. A
// transit frame must also fit the network at the far end.
func (m MTUs) indirect(n identity.Node) int {
	if n.Path != identity.PathTransit {
		return m.Encrypted
	}
	return min(m.Encrypted, cmp.Or(n.MTU, m.Encrypted)) - (m.Encrypted - m.Transit)
}

// derive returns a node's tunnel row. before is its current row, or nil.
// sinceChange is how long ago encryption was turned on or off. path is the path
// MTU to its cluster, or 0 if unknown. hasSession reports whether two slots
// have a session.
func (r *tunnelRules) derive(
	n identity.Node, before *identity.Tunnel, sinceChange time.Duration, path int, hasSession func(slotPair) bool,
) identity.Tunnel {
	row := identity.Tunnel{
		Cluster: n.Cluster, ClusterID: n.ClusterID, Node: n.Name, Mode: identity.TunnelPlain, Address: n.Address,
		PodCIDRs: n.PodCIDRs, Keys: n.TunnelKeys,
		Local: r.self.Address, Remote: n.Address, MTU: r.mtu.Of(r.mode), Self: n.NodeName() == r.self.NodeName(),
		Chained: n.Chained, VXLANPort: n.VXLANPort,
		Unrouted:     n.Chained && n.Cluster == r.self.Cluster,
		RealPodCIDRs: n.RealPodCIDRs, Mesh: r.self.NeedsMeshTunnel(&n),
		Number: n.Number, Families: n.Families, Ranges: n.Ranges, AddressAliased: n.AddressAliased,
		OtherAddress: n.OtherAddress, IDAlias: n.IDAlias, Dual: n.Dual,
		Path: n.Path, RealAddress: n.RealAddress, PublicAddress: n.PublicAddress,
	}
	if row.Self {
		return row
	}
	encrypted := r.encrypts(n)
	row.Either = sinceChange < transitionPeriod && !n.Path.Indirect()
	if row.Either &&
		r.keepsOldMode(n, encrypted, sinceChange, hasSession) {
		encrypted = !encrypted
	}
	row.EncryptsPods = encrypted && row.Unrouted && n.EncryptsPods && r.mode == identity.EncryptAll
	row.MTU = r.mtu.Plain
	if encrypted {
		row.MTU = r.mtu.Encrypted
		row.Mode = identity.TunnelWireGuard
	}
	if n.Path.Indirect() {
		row.MTU = r.mtu.indirect(n)
	}
	for _, limit := range []int{n.MTU, path} {
		if limit > 0 {
			row.MTU = min(row.MTU, limit)
		}
	}
	row.Why = r.closedReason(n, encrypted)
	if row.Why != "" {
		row.Mode = identity.TunnelClosed
		row.Local = netip.Addr{}
		row.Remote = netip.Addr{}
	} else if encrypted {
		p := chooseSlots(r.slots, slotsOf(n.TunnelKeys), r.pairOf(n, before), hasSession)
		row.Local, row.Remote = row.LocalEnd(&r.self, p.local), row.TunnelAddress(p.remote)
	}
	return row
}

// transitionPeriod is how long both encrypted and plain packets are accepted from a
// node after encryption is turned on or off. It also limits how long packets
// are still sent in the previous mode.
const transitionPeriod = 10 * time.Second

// propagationDelay is the maximum time for the other node to learn that encryption is
// no longer required, and to accept plain packets.
const propagationDelay = 3 * time.Second

// keepsOldMode reports whether to keep sending in the previous mode after encryption
// was turned on or off: until there is a session, or until the other node
// knows.
func (r *tunnelRules) keepsOldMode(
	n identity.Node, encrypted bool, sinceChange time.Duration, hasSession func(slotPair) bool,
) bool {
	if !encrypted {
		return sinceChange < propagationDelay && r.closedReason(n, true) == ""
	}
	for _, local := range r.slots {
		for _, remote := range slotsOf(n.TunnelKeys) {
			if hasSession(slotPair{local, remote}) {
				return false
			}
		}
	}
	return r.closedReason(n, false) == ""
}

// encrypts reports whether traffic between this node and n is encrypted, which
// it is if either requires it.
func (r *tunnelRules) encrypts(n identity.Node) bool {
	same := n.Cluster == r.self.Cluster
	return r.mode.Covers(same) || r.self.Encryption.Covers(same) || n.Wants(r.self.Cluster)
}

// closedReason explains why nothing may be sent to a node, or returns "".
func (r *tunnelRules) closedReason(n identity.Node, encrypted bool) string {
	switch {
	case (!encrypted || n.Path.Indirect()) && n.Address.Is4() != r.self.Address.Is4():
		return fmt.Sprintf(
			"node %s has address %s and this node has %s: node.address must be in the same IP family on all nodes",
			n.NodeName(), n.OwnAddress(), r.self.Address)
	case !encrypted:
		return ""
	case len(r.slots) == 0:
		return "this node's WireGuard device is missing: " + r.missing
	case len(n.TunnelKeys) == 0:
		return fmt.Sprintf(
			"node %s has not published a WireGuard key: its encryption.mode differs",
			n.NodeName())
	case !n.TunnelAddress(0).IsValid() || n.TunnelAddress(0).Is4() != r.self.TunnelAddress(0).Is4():
		return fmt.Sprintf("the first pod CIDR of node %s is in a different IP family than this node's: "+
			"list podCIDRs in the same order in both clusters",
			n.NodeName())
	}
	return ""
}

// pairOf returns the slots that a node's row uses, or nil.
func (r *tunnelRules) pairOf(n identity.Node, row *identity.Tunnel) *slotPair {
	if row == nil || row.Mode != identity.TunnelWireGuard {
		return nil
	}
	for local := range uint8(identity.TunnelSlots) {
		for remote := range uint8(identity.TunnelSlots) {
			if row.Local == row.LocalEnd(&r.self, local) && row.Remote == n.TunnelEnd(remote, row.Mesh) {
				return &slotPair{local, remote}
			}
		}
	}
	return nil
}

// chooseSlots returns the slots to use. In order of preference, that is the pair
// that both sides prefer (their first slots), the current pair, or any other,
// as long as it has a session. Without any session the current pair is kept, so
// that a tunnel that waits for one does not flap.
func chooseSlots(locals, remotes []uint8, current *slotPair, hasSession func(slotPair) bool) slotPair {
	preferred := slotPair{locals[0], remotes[0]}
	if current != nil && !(slices.Contains(locals, current.local) && slices.Contains(remotes, current.remote)) {
		current = nil // one of its keys is gone
	}
	switch {
	case current == nil && len(locals) == 1 && len(remotes) == 1, hasSession(preferred):
		return preferred
	case current != nil && hasSession(*current):
		return *current
	}
	for _, local := range locals {
		for _, remote := range remotes {
			if p := (slotPair{local, remote}); hasSession(p) {
				return p
			}
		}
	}
	if current != nil {
		return *current
	}
	return preferred
}

func slotsOf(keys []identity.TunnelKey) []uint8 {
	slots := make([]uint8, len(keys))
	for i, k := range keys {
		slots[i] = k.Slot
	}
	return slots
}
