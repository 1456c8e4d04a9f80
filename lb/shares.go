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
		parts, fractions := s.divide()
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
			t = t.sharedWith(port)
			t.Quarantined = false
			t.Copies = byKey[t.TargetKey].Copies + uint16(copies)
			byKey[t.TargetKey] = t
		}
	}

	for _, s := range shares {
		for _, t := range s.Targets {
			t = t.sharedWith(port)
			if _, used := byKey[t.TargetKey]; t.Quarantined && !used {
				byKey[t.TargetKey] = t
			}
		}
	}

	return slices.SortedFunc(maps.Values(byKey), func(a, b Target) int {
		return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Number, b.Number))
	})
}

func (t Target) sharedWith(port PortKey) Target {
	t.Origin = t.Port.Service
	t.Port = port
	return t
}

func rejecting(family Family) Target {
	address := netip.IPv6Unspecified()
	if family == IPv6 {
		address = netip.IPv4Unspecified()
	}
	return Target{Address: address, Number: 9, Local: true}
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

// divide groups the targets that get new flows, and returns each group's fraction
// of them. Clusters without a weight form one group, which may be empty.
func (s Share) divide() (parts [][]Target, fractions []float64) {
	candidates, failsOpen := Candidates(s.Targets)
	if failsOpen {
		s.Split = nil // The datapath applies it to active backends only.
	}

	var unweighted []Target
	for _, c := range Decide(s.Split.Preference(s.Affinity), candidates).Used() {
		part := slices.DeleteFunc(slices.Clone(s.Targets), func(t Target) bool {
			return t.Cluster != c.Cluster || t.Quarantined != failsOpen || !c.Near.Includes(t.Proximity)
		})
		if c.Weight > 0 {
			parts = append(parts, part)
			fractions = append(fractions, c.Share)
		} else {
			unweighted = append(unweighted, part...)
		}
	}

	if len(parts) == 0 {
		return [][]Target{unweighted}, []float64{1}
	}
	return parts, fractions
}
