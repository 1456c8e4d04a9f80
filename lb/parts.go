package lb

import (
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
