package datapath

import (
	"encoding/binary"
	"fmt"
	"net/netip"
)

// HostGuard describes what a joined host admits from other machines; see bpf/lib/host_guard.h.
type HostGuard struct {
	// Internal has the addresses that only the mesh, the host and its guests may use, and
	// Routed the other sources that may.
	Internal, Routed []netip.Prefix
	// Links has all interfaces but Causeway's.
	Links []GuardedLink
}

// GuardedLink is an interface of a joined host.
type GuardedLink struct {
	Index int
	// Guests is true if it has only the host's containers and VMs.
	Guests bool
	// Borrowed4 and Borrowed6 are true if it forwards that family only for Causeway's sake.
	Borrowed4, Borrowed6 bool
	// Publishes6 is true if a container runtime may forward IPv6 that is addressed to the host.
	Publishes6 bool
}

// GuardHost replaces the guard's rules, which outlive the agent. It needs Config.GuardedHost.
func (d *Datapath) GuardHost(g HostGuard) error {
	entries := map[bpfGuardKey]uint32{}
	add := func(kind bpfGuardKind, p netip.Prefix, flags bpfGuardFlag) {
		key := toPrefixKey(p)
		entries[bpfGuardKey{PrefixLen: key.PrefixLen, Kind: uint32(kind), Address: key.Address}] = uint32(flags)
	}

	for _, p := range g.Internal {
		add(bpfGuardKindGUARD_INTERNAL, p, 0)
	}

	for _, p := range g.Routed {
		add(bpfGuardKindGUARD_ROUTED, p, 0)
	}

	for _, l := range g.Links {
		var index [16]byte
		binary.NativeEndian.PutUint32(index[:], uint32(l.Index))
		add(bpfGuardKindGUARD_LINK, netip.PrefixFrom(netip.AddrFrom16(index), 128), l.flags())
	}

	if err := replaceEntries(d.hostGuard, entries); err != nil {
		return fmt.Errorf("write the host's guard: %w", err)
	}
	return nil
}

func (l GuardedLink) flags() (all bpfGuardFlag) {
	for flag, set := range map[bpfGuardFlag]bool{
		bpfGuardFlagGUARD_GUESTS: l.Guests, bpfGuardFlagGUARD_PUBLISHES6: l.Publishes6,
		bpfGuardFlagGUARD_BORROWED4: l.Borrowed4, bpfGuardFlagGUARD_BORROWED6: l.Borrowed6,
	} {
		if set {
			all |= flag
		}
	}
	return all
}
