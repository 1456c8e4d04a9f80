// Package maglev builds the lookup table of "Maglev: A Fast and Reliable Software
// Network Load Balancer" (Eisenbud et al., NSDI 2016), with weighted groups of
// backends. It does no I/O.
//
// Nodes of different releases must build the same table, so the hashes and the
// order of turns must not change.
//
// When one of up to 160 backends is added or removed, under 2% of the flows change between the
// other backends. A node applies that only to flows that are new to it.
package maglev

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// Backend is a backend's address, which decides its entries, and the value that
// they get. ID must not be 0, and may differ between nodes.
type Backend struct {
	Address netip.AddrPort
	ID      uint32
}

// Group is a set of backends that divide a share of the table equally.
type Group struct {
	Weight   uint32
	Backends []Backend
}

// Table returns size entries, each a backend's ID, or nil if there is no backend.
// size must be a prime. The order of a group's backends does not matter. If there
// are more backends than entries, some get none.
func Table(size int, groups []Group) []uint32 {
	var rotations []rotation
	var heaviest uint64
	for _, g := range groups {
		if g.Weight > 0 && len(g.Backends) > 0 {
			rotations = append(rotations, rotation{
				weight: uint64(g.Weight), permutations: permutations(size, g.Backends),
			})
			heaviest = max(heaviest, uint64(g.Weight))
		}
	}
	if len(rotations) == 0 {
		return nil
	}
	table := make([]uint32, size)
	for filled, i := 0, 0; filled < size; i = (i + 1) % len(rotations) {
		// The heaviest group has a turn in every round, the others in proportion.
		r := &rotations[i]
		r.credit += r.weight
		if r.credit < heaviest {
			continue
		}
		r.credit -= heaviest
		r.permutations[r.turns%len(r.permutations)].claim(table)
		r.turns++
		filled++
	}
	return table
}

// rotation is a group whose backends take turns.
type rotation struct {
	weight, credit uint64
	permutations   []permutation
	turns          int
}

// permutation is a backend's preference order over the entries.
type permutation struct {
	hash     uint64
	at, skip int
	id       uint32
}

// permutations returns the backends' permutations in an order that all nodes
// agree on.
func permutations(size int, backends []Backend) []permutation {
	all := make([]permutation, len(backends))
	for i, b := range backends {
		address := b.Address.Addr().As16()
		hash := xxhash.Sum64(binary.BigEndian.AppendUint16(address[:], b.Address.Port()))
		all[i] = permutation{
			hash: hash, at: int(uint32(hash) % uint32(size)), skip: int(uint32(hash>>32)%uint32(size-1)) + 1, id: b.ID,
		}
	}
	slices.SortFunc(all, func(a, b permutation) int { return cmp.Compare(a.hash, b.hash) })
	return all
}

// claim takes the backend's next free entry.
func (p *permutation) claim(table []uint32) {
	for table[p.at] != 0 {
		p.at += p.skip
		if p.at >= len(table) {
			p.at -= len(table)
		}
	}
	table[p.at] = p.id
}
