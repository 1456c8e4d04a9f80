package lb

import (
	"cmp"
	"maps"
	"math"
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
	Split    *Split // may be nil
}

// WeightedTargets returns the targets of port, with Copies in proportion to the
// shares' weights. Quarantined targets stay, so that they keep their flows.
//
// The rejected share is one target without a cluster, at the unspecified
// address of the other family. The datapath treats a backend of the wrong
// family like no backend.
func WeightedTargets(port PortKey, shares []Share) []Target {
	shares = slices.DeleteFunc(slices.Clone(shares), func(s Share) bool { return s.Weight <= 0 })
	var weights []float64
	var eligible [][]Target
	for _, s := range shares {
		parts, fractions := s.Split.divide(s.eligible())
		for _, f := range fractions {
			weights = append(weights, f*float64(s.Weight))
		}
		eligible = append(eligible, parts...)
	}
	if !slices.ContainsFunc(eligible, func(ts []Target) bool { return len(ts) > 0 }) {
		return nil
	}
	byKey := map[TargetKey]Target{}
	for i, slots := range shareSlots(weights, eligible) {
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
func shareSlots(weights []float64, eligible [][]Target) []int {
	if len(weights) == 1 {
		return []int{len(eligible[0])}
	}
	var sum float64
	for _, w := range weights {
		sum += w
	}
	slots := make([]int, len(weights))
	for total := minShareSlots; ; total *= 2 {
		even := true
		for i, w := range weights {
			slots[i] = max(1, int(math.Round(float64(total)*w/sum)))
			even = even && (len(eligible[i]) < 2 || slots[i] >= 4*len(eligible[i]))
		}
		if even || total == maxShareSlots {
			return slots
		}
	}
}

// divide groups eligible targets as the split does in the datapath, and returns
// each group's fraction of the flows. s may be nil.
func (s *Split) divide(eligible []Target) (parts [][]Target, fractions []float64) {
	var listed []SplitCluster
	if s != nil {
		listed = s.Clusters
	}
	var total float64
	for _, c := range listed {
		part := slices.DeleteFunc(slices.Clone(eligible), func(t Target) bool {
			return t.Cluster != c.Name || t.Quarantined
		})
		switch {
		case len(part) == 0:
		case c.Weight == 0:
			return [][]Target{part}, []float64{1}
		default:
			parts, fractions, total = append(parts, part), append(fractions, float64(c.Weight)), total+float64(c.Weight)
		}
	}
	if len(parts) == 0 {
		return [][]Target{eligible}, []float64{1}
	}
	for i := range fractions {
		fractions[i] /= total
	}
	return parts, fractions
}
