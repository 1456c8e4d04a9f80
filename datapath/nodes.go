package datapath

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"net/netip"
	"slices"
	"sync"

	"causeway/identity"
)

// TunnelMap reconciles the tunnels table into the BPF map that holds the path
// to each node and the traffic accepted from it. It is safe for concurrent use.
//
// A node has an entry for its underlay address and, in wireguard mode, for each
// tunnel address; see bpf/lib/nodes.h.
type TunnelMap struct {
	mu sync.Mutex
	t  *table[bpfNodeKey, bpfNode]
	// An entry in aliases is written before the flag in t that refers to it.
	aliases   *table[bpfNodeKey, bpfNodeAliases]
	compact   *table[[4]byte, bpfCompactPeer]
	ranges    *rangeMap
	dualPeers *lazyMap
	handover  table[uint32, uint32]

	unreserved func() uint64
	// node is this node's address, and mtu is the pod MTU.
	node netip.Addr
	mtu  int
	// owners maps the keys that this agent has written to their nodes. For a
	// previous agent's entries, only the cluster is known.
	owners map[bpfNodeKey]identity.NodeName
	// nodes is the inverse of owners.
	nodes map[identity.NodeName][]bpfNodeKey
}

func newTunnelMap(maps *Maps, node netip.Addr, mtu int) *TunnelMap {
	return &TunnelMap{
		t: &maps.nodes, aliases: &maps.aliases, ranges: newRangeMap(maps), node: node, mtu: mtu,
		compact: &maps.compact, dualPeers: maps.lazy[dualPeersMap],
		owners: make(map[bpfNodeKey]identity.NodeName),
		nodes:  make(map[identity.NodeName][]bpfNodeKey),
	}
}

// Tunnels returns the map of nodes.
func (d *Datapath) Tunnels() *TunnelMap { return d.tunnels }

// Update programs the path to a node and removes its previous addresses. The
// local node has no entry: nothing is tunneled to it, and no remote packet may
// claim to come from it.
func (m *TunnelMap) Update(_ context.Context, t identity.Tunnel) error {
	value, err := m.entry(t)
	if err != nil {
		return fmt.Errorf("tunnel to node %s: %w", t.NodeName(), err)
	}

	aliases, err := aliasesOf(t)
	if err != nil {
		return fmt.Errorf("tunnel to node %s: %w", t.NodeName(), err)
	}
	keys := tunnelKeys(t)
	ranges := rangesOf(t)

	// A node has no tunnel to itself.
	if t.Self || t.Address.Unmap() == m.node {
		keys = nil
		ranges = nodeRanges{}
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	name := t.NodeName()
	if len(t.Dual) > 0 {
		value.Flags |= uint8(bpfNodeFlagNODE_DUAL)
		if err := m.dualPeers.create(); err != nil {
			return err
		}
	}

	if err := m.ranges.put(name, ranges); err != nil {
		return err
	}

	if t.AddressAliased || slices.ContainsFunc(t.Ranges, func(a identity.Alias) bool { return a.Local != a.Real }) {
		value.Flags |= uint8(bpfNodeFlagNODE_RANGES)
	} else if aliases != (bpfNodeAliases{}) && keys != nil {
		value.Flags |= uint8(bpfNodeFlagNODE_ALIASED)
		if err := m.aliases.put(bpfNodeKey{Address: value.Address}, aliases); err != nil {
			return err
		}
	}

	// The underlay address comes last. Its entry enables sending, so responses
	// are already accepted by then.
	for _, key := range keys {
		if err := m.t.put(key, value); err != nil {
			return err
		}
		if m.owners[key] != name {
			m.owners[key] = name
			m.nodes[name] = append(m.nodes[name], key)
		}
	}
	return m.retain(name, t.ClusterID, keys)
}

// Delete blocks traffic to and from the node. Addresses reassigned to another
// node are kept.
func (m *TunnelMap) Delete(_ context.Context, t identity.Tunnel) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	errs := []error{m.retain(t.NodeName(), t.ClusterID, nil)}
	for _, key := range tunnelKeys(t) {
		errs = append(errs, m.remove(key, t.NodeName(), t.ClusterID))
	}
	return errors.Join(append(errs, m.ranges.put(t.NodeName(), nodeRanges{}))...)
}

// Prune removes stale nodes of synced clusters.
func (m *TunnelMap) Prune(
	_ context.Context, desired iter.Seq[identity.Tunnel], synced func(identity.ClusterID) bool,
) error {
	keep := make(map[bpfNodeKey]bool)
	var ranges []nodeRanges
	for t := range desired {
		ranges = append(ranges, rangesOf(t))
		for _, key := range tunnelKeys(t) {
			keep[key] = true
		}
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	var err error
	var stale []bpfNodeKey
	for k, v := range m.t.scan(&err) {
		if !keep[k] && synced(identity.ClusterID(v.Cluster)) {
			stale = append(stale, k)
		}
	}

	errs := []error{err, m.ranges.prune(ranges, synced)}
	for _, k := range stale {
		delete(m.owners, k)
		errs = append(errs, m.del(k))
	}
	return errors.Join(errs...)
}

// retain removes all of a node's entries except keys.
func (m *TunnelMap) retain(
	name identity.NodeName, cluster identity.ClusterID, keys []bpfNodeKey,
) error {
	wanted := make(map[bpfNodeKey]bool)
	for _, key := range keys {
		wanted[key] = true
	}

	var left []bpfNodeKey
	var errs []error
	for _, key := range m.nodes[name] {
		if m.owners[key] != name || slices.Contains(left, key) {
			continue // Another node owns the key, or owned it temporarily and left a duplicate.
		}
		if wanted[key] {
			left = append(left, key)
		} else if err := m.remove(key, name, cluster); err != nil {
			left = append(left, key)
			errs = append(errs, err)
		}
	}

	m.nodes[name] = left
	if len(left) == 0 {
		delete(m.nodes, name)
	}
	return errors.Join(errs...)
}

// remove deletes a node's entry, unless another node now owns it.
func (m *TunnelMap) remove(
	key bpfNodeKey, name identity.NodeName, cluster identity.ClusterID,
) error {
	if owner, ok := m.owners[key]; ok && owner != name {
		return nil
	}

	value, ok, err := m.t.get(key)
	if err != nil {
		return err
	}

	if ok && value.Cluster == uint8(cluster) {
		if err := m.del(key); err != nil {
			return err
		}
	}
	delete(m.owners, key)
	return nil
}

// del removes an entry, and then its aliases and its offer of compact TCP.
func (m *TunnelMap) del(key bpfNodeKey) error {
	if err := m.t.del(key); err != nil {
		return err
	}
	if a := key.Address.addr(); a.Is4() {
		if err := m.compact.del(a.As4()); err != nil {
			return err
		}
	}
	return m.aliases.del(key)
}

// entry returns the node's map value.
func (m *TunnelMap) entry(t identity.Tunnel) (bpfNode, error) {
	if !t.Address.IsValid() {
		return bpfNode{}, errors.New("it has no address on the underlay")
	}
	if t.MTU < 0 || t.MTU > math.MaxUint16 {
		return bpfNode{}, fmt.Errorf("an MTU of %d bytes is not between 0 and %d",
			t.MTU, math.MaxUint16)
	}

	value := bpfNode{
		Cluster: uint8(t.ClusterID), Mtu: uint16(m.mtu), VxlanPort: t.VXLANPort,
		Address: toIP(t.Address),
	}
	value.KnownAs = uint8(t.IDAlias.KnownAs)
	value.Flags = nodeFlags06 | limitFlag06(t)
	if t.Either {
		value.Flags |= uint8(bpfNodeFlagNODE_EITHER)
	}
	if t.EncryptsPods {
		value.Flags |= uint8(bpfNodeFlagNODE_INTERCEPTS)
	}
	if t.AtAddress {
		value.Flags |= uint8(bpfNodeFlagNODE_AT_ADDRESS)
	}
	if t.Unproven {
		value.Flags |= uint8(bpfNodeFlagNODE_UNPROVEN)
	}
	if t.Number != 0 {
		value.Flags |= uint8(bpfNodeFlagNODE_NUMBERED)
	}
	if t.MTU != 0 {
		value.Mtu = uint16(min(t.MTU, m.mtu))
	}

	switch t.Mode {
	case identity.TunnelPlain:
		value.Mode = uint8(bpfNodeModeNODE_PLAIN)
		t.Local, t.Remote = orElse(t.Local, m.node), orElse(t.Remote, t.Address)
	case identity.TunnelWireGuard:
		value.Mode = uint8(bpfNodeModeNODE_WIREGUARD)
	case identity.TunnelClosed:
		value.Mode = uint8(bpfNodeModeNODE_CLOSED)
		return value, nil
	default:
		return bpfNode{}, fmt.Errorf("mode %q must be plain, wireguard or closed", t.Mode)
	}
	if !t.Local.IsValid() || !t.Remote.IsValid() || t.Local.Unmap().Is4() != t.Remote.Unmap().Is4() {
		return bpfNode{}, fmt.Errorf("its outer addresses must be in the same IP family, not %q and %q",
			t.Local, t.Remote)
	}
	value.Local, value.Remote = toIP(t.Local), toIP(t.Remote)
	return value, nil
}

func orElse(a, b netip.Addr) netip.Addr {
	if a.IsValid() {
		return a
	}
	return b
}

// tunnelKeys returns a node's keys: its tunnel addresses if they are in use,
// and then its underlay address.
func tunnelKeys(t identity.Tunnel) (keys []bpfNodeKey) {
	if !t.Address.IsValid() {
		return nil
	}
	if t.Mode == identity.TunnelWireGuard || t.Either {
		for _, k := range t.Keys {
			if a := t.TunnelAddress(k.Slot); a.IsValid() {
				keys = append(keys, bpfNodeKey{Address: toIP(a)})
			}
		}
	}
	return append(keys, bpfNodeKey{Address: toIP(t.Address)})
}
