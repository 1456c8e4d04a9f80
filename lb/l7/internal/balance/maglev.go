package balance

import (
	"github.com/cespare/xxhash/v2"
)

// maglevSizes are prime table sizes. About a hundred entries per endpoint keep
// the shares accurate to a few percent.
var maglevSizes = []int{1021, 16381, 65537, 655373}

// maglev builds the lookup table of "Maglev: A Fast and Reliable Software Network
// Load Balancer" (Eisenbud et al., NSDI 2016), section 3.4. Endpoints take turns
// filling entries, each in its own permutation, and weights set how often each gets
// a turn. All nodes build the same table from the same endpoints.
func maglev(endpoints []*Endpoint, weights []float64) []uint16 {
	if len(endpoints) == 0 {
		return nil
	}

	size := maglevSizes[0]
	for _, s := range maglevSizes {
		size = s
		if size >= 100*len(endpoints) {
			break
		}
	}

	most := 0.0
	for _, w := range weights {
		most = max(most, w)
	}

	type walk struct{ at, skip uint64 }
	walks := make([]walk, len(endpoints))
	for i, e := range endpoints {
		name := e.realAddress().String()
		walks[i] = walk{xxhash.Sum64String(name) % uint64(size), xxhash.Sum64String("skip "+name)%uint64(size-1) + 1}
	}

	const free = maxEndpoints
	table := make([]uint16, size)
	for i := range table {
		table[i] = free
	}

	credit := make([]float64, len(endpoints))
	for filled := 0; ; {
		for i := range walks {
			credit[i] += weights[i] / most
			if credit[i] < 1 {
				continue
			}
			credit[i]--
			for table[walks[i].at] != free {
				walks[i].at = (walks[i].at + walks[i].skip) % uint64(size)
			}
			table[walks[i].at] = uint16(i)
			filled++
			if filled == size {
				return table
			}
		}
	}
}
