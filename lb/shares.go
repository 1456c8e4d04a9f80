package lb

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
)

// Bounds of the number of slots that a weighted port divides among its shares.
const (
	minShareSlots = 256
	maxShareSlots = 4096
)

// Share is a weighted backend of a port that is balanced at L4.
type Share struct {
	Weight int32
	// Targets are the backend's. Without any, its share is rejected.
	Targets  []Target
	Affinity Affinity
}

// WeightedTargets returns the targets of port, with Copies in proportion to the
// shares' weights. Quarantined targets stay, so that they keep their flows.
//
// The rejected share is one target without a cluster, at the unspecified
// address of the other family. The datapath treats a backend of the wrong
// family like no backend.
func WeightedTargets(port PortKey, shares []Share) []Target {
	shares = slices.DeleteFunc(slices.Clone(shares), func(s Share) bool { return s.Weight <= 0 })
	eligible := make([][]Target, len(shares))
	for i, s := range shares {
		eligible[i] = s.eligible()
	}
	if !slices.ContainsFunc(eligible, func(ts []Target) bool { return len(ts) > 0 }) {
		return nil
	}
	byKey := map[TargetKey]Target{}
	for i, slots := range shareSlots(shares, eligible) {
		targets := eligible[i]
		if len(targets) == 0 {
			targets = []Target{rejecting(port.Family)}
		}
		for j, t := range targets[:min(slots, len(targets))] {
			copies := slots / len(targets)
			if j < slots%len(targets) {
				copies++
			}
			t.Port, t.Quarantined = port, false
			t.Copies = byKey[t.TargetKey].Copies + uint16(copies)
			byKey[t.TargetKey] = t
		}
	}
	for _, s := range shares {
		for _, t := range s.Targets {
			t.Port = port
			if _, used := byKey[t.TargetKey]; t.Quarantined && !used {
				byKey[t.TargetKey] = t
			}
		}
	}
	return slices.SortedFunc(maps.Values(byKey), func(a, b Target) int {
		return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Number, b.Number))
	})
}

func rejecting(family Family) Target {
	address := netip.IPv6Unspecified()
	if family == IPv6 {
		address = netip.IPv4Unspecified()
	}
	return Target{TargetKey: TargetKey{Address: address, Number: 9}, Local: true}
}

// eligible returns the targets that get new flows, by the rules that the
// datapath applies to a service.
func (s Share) eligible() []Target {
	prefer := func(all []Target, keep func(Target) bool) []Target {
		if some := slices.DeleteFunc(slices.Clone(all), func(t Target) bool { return !keep(t) }); len(some) > 0 {
			return some
		}
		return all
	}
	targets := prefer(s.Targets, func(t Target) bool { return !t.Quarantined })
	if s.Affinity == AffinityLocal || s.Affinity == AffinityRemote {
		targets = prefer(targets, func(t Target) bool { return t.Local == (s.Affinity == AffinityLocal) })
	}
	return targets
}

// shareSlots returns each share's number of slots. The total changes rarely,
// because a flow moves when its slot is removed.
func shareSlots(shares []Share, eligible [][]Target) []int {
	if len(shares) == 1 {
		return []int{len(eligible[0])}
	}
	var sum int64
	for _, s := range shares {
		sum += int64(s.Weight)
	}
	slots := make([]int, len(shares))
	for total := int64(minShareSlots); ; total *= 2 {
		even := true
		for i, s := range shares {
			slots[i] = int(max(1, (total*int64(s.Weight)+sum/2)/sum))
			even = even && (len(eligible[i]) < 2 || slots[i] >= 4*len(eligible[i]))
		}
		if even || total == maxShareSlots {
			return slots
		}
	}
}
