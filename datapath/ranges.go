package datapath

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"causeway/identity"
)

// nodeRanges is a node's contribution to its cluster's ranges; see
// bpf/lib/alias_ranges.h.
type nodeRanges struct {
	cluster identity.ClusterID
	// shared are the pod ranges of a cluster that is routed by address, and own
	// the aliases of this node's addresses and pod CIDRs.
	shared, own identity.Aliases
}

// rangesOf returns the zero value for a node that has at most per-node aliases.
func rangesOf(t identity.Tunnel) nodeRanges {
	if t.Number == 0 && !t.AddressAliased {
		return nodeRanges{}
	}
	r := nodeRanges{cluster: t.ClusterID, shared: t.Ranges, own: append(t.AddressAliases(), t.PodSideAliases()...)}
	for i, real := range t.RealPodCIDRs {
		r.own = append(r.own, identity.Alias{Real: real, Local: t.PodCIDRs[i]})
	}
	return r
}

func (r nodeRanges) equal(other nodeRanges) bool {
	return r.cluster == other.cluster && slices.Equal(r.shared, other.shared) && slices.Equal(r.own, other.own)
}

func (r nodeRanges) entries() map[bpfRangeKey]bpfRange {
	all := make(map[bpfRangeKey]bpfRange)
	for i, a := range slices.Concat(r.shared, r.own) {
		if !a.Local.IsValid() {
			continue
		}
		var value bpfRange
		value.Alias.Local, value.Alias.Real = toIP(a.Local.Masked().Addr()), toIP(a.Real.Masked().Addr())
		copy(value.Alias.Mask.Bytes[:], net.CIDRMask(128-a.Real.Addr().BitLen()+a.Real.Bits(), 128))
		if i < len(r.shared) {
			value.Shared = 1
		}
		all[r.key(a.Local, 0)], all[r.key(a.Real, 1)] = value, value
	}
	return all
}

func (r nodeRanges) key(p netip.Prefix, byReal uint8) bpfRangeKey {
	key := toPrefixKey(p)
	return bpfRangeKey{PrefixLen: key.PrefixLen, Cluster: uint8(r.cluster), ByReal: byReal, Address: key.Address}
}

// rangeMap keeps each range in the kernel for as long as a node has it.
type rangeMap struct {
	t     *table[bpfRangeKey, bpfRange]
	nodes map[identity.NodeName]nodeRanges
	set   map[bpfRangeKey]usedRange
}

type usedRange struct {
	value bpfRange
	nodes int
}

func newRangeMap(t *table[bpfRangeKey, bpfRange]) *rangeMap {
	return &rangeMap{t: t, nodes: make(map[identity.NodeName]nodeRanges), set: make(map[bpfRangeKey]usedRange)}
}

// put replaces a node's ranges. It adds the new ones before it removes any.
func (m *rangeMap) put(node identity.NodeName, r nodeRanges) error {
	old := m.nodes[node]
	if old.equal(r) {
		return nil
	}
	want := r.entries()
	for key, value := range want {
		if m.set[key].value == value {
			continue
		}
		if err := m.t.write(key, value); err != nil {
			return err
		}
	}
	for key, value := range want {
		m.set[key] = usedRange{value: value, nodes: m.set[key].nodes + 1}
	}
	if m.nodes[node] = r; r.cluster == 0 {
		delete(m.nodes, node)
	}
	var errs []error
	for key := range old.entries() {
		used := m.set[key]
		if used.nodes--; used.nodes > 0 {
			m.set[key] = used
			continue
		}
		delete(m.set, key)
		errs = append(errs, m.t.del(key))
	}
	return errors.Join(errs...)
}

// prune removes the ranges of synced clusters that none of the nodes has.
func (m *rangeMap) prune(nodes []nodeRanges, synced func(identity.ClusterID) bool) (err error) {
	stale := make(map[bpfRangeKey]bool)
	for key := range m.t.all(&err) {
		if m.set[key].nodes == 0 && synced(identity.ClusterID(key.Cluster)) {
			stale[key] = true
		}
	}
	for i := 0; i < len(nodes) && len(stale) > 0; i++ {
		for key := range nodes[i].entries() {
			delete(stale, key)
		}
	}
	for key := range stale {
		err = errors.Join(err, m.t.del(key))
	}
	return err
}
