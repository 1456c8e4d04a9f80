package lb

import (
	"net/netip"
	"slices"
)

// sliceBackends is the number of backends placed in one slice. A smaller value
// makes each update cheaper but needs more keys, each with about 200 bytes of
// overhead.
const sliceBackends = 25

// Place assigns a backend to the first slice with free capacity and returns its
// index. It updates held, the backend count of each slice.
func Place(held *[]int) (part int) {
	part = slices.IndexFunc(*held, func(n int) bool { return n < sliceBackends })
	if part < 0 {
		part = len(*held)
		*held = append(*held, 0)
	}
	(*held)[part]++
	return part
}

// Parts assigns addresses to slices and returns the zero-based slice index of
// each. Existing assignments are kept, so adding or removing a backend moves no
// other. New backends fill the first slices with free capacity, in address
// order.
func Parts(addresses []netip.Addr, was func(netip.Addr) (part int, ok bool)) []int {
	parts := make([]int, len(addresses))
	var held []int // by part
	var fresh []int
	for i, a := range addresses {
		part, ok := was(a)
		if !ok {
			fresh = append(fresh, i)
			continue
		}
		for len(held) <= part {
			held = append(held, 0)
		}
		held[part]++
		parts[i] = part
	}

	slices.SortFunc(fresh, func(i, j int) int { return addresses[i].Compare(addresses[j]) })
	for _, i := range fresh {
		parts[i] = Place(&held)
	}
	return parts
}
