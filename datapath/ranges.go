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
	// dual has those of either kind that work at two addresses.
	dual identity.DualRanges
	// onNetwork means that its cluster's pods may reach this node from their real IPs; see
	// bpf/lib/real_addresses.h.
	onNetwork bool
}

// rangesOf returns the zero value for a node that has at most per-node aliases.
func rangesOf(t identity.Tunnel) nodeRanges {
	if t.Number == 0 && !t.AddressAliased {
		return nodeRanges{}
	}

	r := nodeRanges{
		cluster: t.ClusterID, shared: t.Ranges,
		own: append(t.AddressAliases(), t.PodSideAliases()...),
	}
	isAliased := func(a identity.Alias) bool { return a.Local != a.Real }
	r.onNetwork = !t.Path.Indirect() && slices.ContainsFunc(t.Ranges, isAliased)
	for i, real := range t.RealPodCIDRs {
		r.own = append(r.own, identity.Alias{Real: real, Local: t.PodCIDRs[i]})
	}

	if t.RealPodCIDRs == nil {
		// These replace any aliases that the previous agent has left.
		r.own = append(r.own, identity.Aliases(nil).Pairs(t.PodCIDRs)...)
	}

	r.dual = slices.Concat(t.Dual, t.DualAddress())
	if t.Number != 0 && len(t.Dual) > 0 {
		for _, a := range t.AddressAliases() { // The node's IP may be in a pod range.
			r.dual = append(r.dual, identity.DualRange{Real: a.Real, Old: a.Local, New: a.Local})
		}
	}
	return r
}

func (r nodeRanges) equal(other nodeRanges) bool {
	return r.cluster == other.cluster && slices.Equal(r.shared, other.shared) && slices.Equal(r.own, other.own) &&
		slices.Equal(r.dual, other.dual) && r.onNetwork == other.onNetwork
}

func (r nodeRanges) entries() map[bpfRangeKey]bpfRange {
	all := make(map[bpfRangeKey]bpfRange)
	add := func(a identity.Alias, view bpfRangeView, shared bool) {
		var value bpfRange
		value.Alias.Local, value.Alias.Real = toIP(a.Local.Masked().Addr()), toIP(a.Real.Masked().Addr())
		copy(value.Alias.Mask.Bytes[:], net.CIDRMask(128-a.Real.Addr().BitLen()+a.Real.Bits(), 128))
		if shared {
			value.Shared = 1
		}
		all[r.key(a.Local, bpfRangeViewVIEW_REAL)], all[r.key(a.Real, view)] = value, value
	}
	for _, d := range r.dual {
		shared := len(r.shared) > 0 && d.Old != d.New
		add(identity.Alias{Real: d.Real, Local: d.Old}, bpfRangeViewVIEW_OLD, shared)
		add(identity.Alias{Real: d.Real, Local: d.New}, bpfRangeViewVIEW_NEW, shared)
	}

	for i, a := range slices.Concat(r.shared, r.own) {
		if a.Local.IsValid() {
			add(a, bpfRangeViewVIEW_LOCAL, i < len(r.shared))
		}
	}
	return all
}

func (r nodeRanges) key(p netip.Prefix, view bpfRangeView) bpfRangeKey {
	key := toPrefixKey(p)
	return bpfRangeKey{
		PrefixLen: key.PrefixLen, Cluster: uint8(r.cluster), View: uint8(view),
		Address: key.Address,
	}
}

// rangeMap keeps each range in the kernel for as long as a node has it.
type rangeMap struct {
	t     *table[bpfRangeKey, bpfRange]
	nodes map[identity.NodeName]nodeRanges
	set   map[bpfRangeKey]usedRange

	settings *table[uint32, uint32]
	// onNetwork counts each cluster's nodes with nodeRanges.onNetwork.
	onNetwork [256]int
}

type usedRange struct {
	value bpfRange
	nodes int
}

func newRangeMap(maps *Maps) *rangeMap {
	return &rangeMap{
		t: &maps.ranges, settings: &maps.settings,
		nodes: make(map[identity.NodeName]nodeRanges), set: make(map[bpfRangeKey]usedRange),
	}
}

// countOnNetwork adds a node to its cluster's count, or takes it away, and writes the cluster's bit.
func (m *rangeMap) countOnNetwork(r nodeRanges, change int) error {
	if r.cluster == 0 {
		return nil
	}

	if r.onNetwork {
		m.onNetwork[r.cluster] += change
	}

	key := uint32(bpfSettingSETTING_SHARED_NETWORK) + uint32(r.cluster)/32
	word, _, err := m.settings.get(key)
	if err != nil {
		return err
	}
	return m.settings.put(key, uint32(withBit(uint64(word), 1<<(r.cluster%32), m.onNetwork[r.cluster] > 0)))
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

	m.nodes[node] = r
	if r.cluster == 0 {
		delete(m.nodes, node)
	}

	errs := []error{m.countOnNetwork(r, 1), m.countOnNetwork(old, -1)}
	for key := range old.entries() {
		used := m.set[key]
		used.nodes--
		if used.nodes > 0 {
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
