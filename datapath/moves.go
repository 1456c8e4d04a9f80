package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"causeway/identity"
)

// Moves is the agent's side of tracking pod addresses that move between nodes;
// see bpf/lib/address_learning.h. It is not safe for concurrent use.
//
// The datapath learns at most 4,096 addresses per cluster. If a pod's labels change, a node
// with stale state still reaches it under any of its last four identities.
type Moves struct {
	d *Datapath
	// sockets send from the node's pod-side addresses.
	sockets []*echoSocket
	leased  map[identity.ClusterID]bool
}

// OpenMoves acts on the calling thread's network namespace. The caller must
// close the result.
func (d *Datapath) OpenMoves() (*Moves, error) {
	m := &Moves{d: d, leased: make(map[identity.ClusterID]bool)}
	for _, from := range []netip.Addr{d.podSide, d.podSideOther} {
		if !from.IsValid() {
			continue
		}
		s, err := openEchoSocket(from, d.tunnel)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("set up pod announcements: %w", err), m.Close())
		}
		m.sockets = append(m.sockets, s)
	}
	return m, nil
}

// Close ends all leases.
func (m *Moves) Close() error {
	var errs []error
	for cluster := range m.leased {
		errs = append(errs, m.d.leases.write(uint32(cluster), 0))
	}
	for _, s := range m.sockets {
		errs = append(errs, s.close())
	}
	return errors.Join(errs...)
}

// Lease declares the address entries of a cluster to be current for some time.
// Until then, no node can replace one by sending from its address.
func (m *Moves) Lease(cluster identity.ClusterID, d time.Duration) error {
	m.leased[cluster] = true
	return m.d.leases.write(uint32(cluster), uint64(monotonic()+d))
}

// currentUntilShift is CURRENT_UNTIL_SHIFT.
const currentUntilShift = 27

// Vouch declares for some time that this node has missed no change of its chained cluster's pods.
// After that, their nodes must confirm each backend; see bpf/lib/backend_confirmation.h.
//
// An agent does not vouch while it has lost etcd or misses another agent of the cluster, nor for
// 30 s afterwards. A backend's first SYNs and datagrams in each second then wait for a round trip,
// with room for 224 KiB of datagrams. A node whose agent is down cannot answer nodes that have
// joined meanwhile.
func (m *Moves) Vouch(d time.Duration) error {
	until := (monotonic() + d) >> currentUntilShift
	return m.d.settings.put(uint32(bpfSettingSETTING_CURRENT_UNTIL), uint32(until))
}

// EndConfirmations makes the programs rely on their entries until the next [Moves.Vouch], because a
// node of the cluster would not answer.
func (m *Moves) EndConfirmations() error {
	return m.d.settings.put(uint32(bpfSettingSETTING_CURRENT_UNTIL), 0)
}

// monotonic is the clock of bpf_ktime_get_coarse_ns. CLOCK_MONOTONIC is up to a
// tick ahead of it, so a lease that had just ended would still hold.
func monotonic() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC_COARSE, &now) // fails only for an unknown clock
	return time.Duration(now.Nano())
}

// Settle returns the addresses that the programs have learned to the agent's
// control, if their cluster has synced. An entry that the agent has not
// rewritten within grace is reset to the row that lookup returns, or removed.
// One that has replaced a pod stays until vacate returns true.
func (m *Moves) Settle(
	grace time.Duration, synced func(identity.ClusterID) bool, vacate func(netip.Addr) bool,
	lookup func(identity.ClusterID, netip.Prefix) (identity.Address, bool),
) (err error) {
	counts := make(map[uint8]uint32)
	now := monotonic()
	for key, note := range maps.Collect(m.d.learned.all(&err)) {
		if key.Bytes[0] == fenceByte {
			continue
		}

		cluster := identity.ClusterID(note.Cluster)
		settled := false
		n := counts[note.Cluster]
		if synced(cluster) && (note.Original == 0 || vacate(key.addr())) {
			var settleErr error
			row := func(p netip.Prefix) (identity.Address, bool) { return lookup(cluster, p) }
			settled, settleErr = m.d.addresses.settle(key.addr(), now-time.Duration(note.At) >= grace, row)
			err = errors.Join(err, settleErr)
		}
		if settled {
			err = errors.Join(err, m.d.learned.del(key))
		} else {
			n++
		}
		counts[note.Cluster] = n
	}
	for cluster, n := range counts {
		err = errors.Join(err, m.d.learnedCounts.put(uint32(cluster), n))
	}
	return err
}

// settle reports whether the agent owns the address's entry again. With force,
// it overwrites a learned entry. It looks up the row under the lock, so that it
// cannot overwrite a newer one.
func (m *AddressMap) settle(
	a netip.Addr, force bool, lookup func(netip.Prefix) (identity.Address, bool),
) (bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	prefix := netip.PrefixFrom(a, a.BitLen())
	key := toPrefixKey(prefix)
	value, ok, err := m.t.get(key)
	if err != nil {
		return false, err
	}
	if ok && uint32(value.PrefixLen) == key.PrefixLen && value.Learned == 0 {
		return true, nil
	}
	if !force {
		return false, nil
	}

	row, ok := lookup(prefix)
	if !ok {
		err = m.remove(key)
	} else if value, err = m.entry(row); err == nil {
		err = m.t.put(key, value)
	}
	return err == nil, err
}

// Announce notifies another node's datapath, at its first pod-side address, of
// the address and identity of a new local pod. identity.Unknown means that the
// pod is gone. The message may be lost.
func (m *Moves) Announce(podSide, pod netip.Addr, id identity.Number) error {
	message := bpfMoveMessage{Magic: [8]uint8([]byte("causemov")), Identity: toBE32(uint32(id))}
	message.Address.Bytes = pod.As16()
	payload, err := binary.Append(nil, binary.NativeEndian, message)
	if err != nil {
		return err
	}
	for _, s := range m.sockets {
		if s.from.Is4() == podSide.Is4() {
			return s.write(podSide, echoDatagram(netip.AddrPortFrom(s.from, s.port), podSide, payload))
		}
	}
	return nil // The clusters have no IP family in common.
}
