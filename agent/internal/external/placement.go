package external

import (
	"math/bits"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"causeway/lb"
)

// Nodes place forwarders without a leader, so that it works while etcd is down. A
// node adds one only while too few work, and removes none that has connections.

const (
	// wantedForwarders is an active one and a standby.
	wantedForwarders = 2
	// turnLength is how long nodes get before twice as many others try. They may
	// have no route to the backend, no running agent or no room.
	turnLength = 2 * time.Second
)

// shortage returns how many more forwarders a backend needs.
func shortage(all []forwarder) int {
	missing := wantedForwarders
	for _, f := range all {
		if f.good() {
			missing--
		}
	}
	return max(missing, 0)
}

// turnOf returns how long a shortage must last before self tries to add a forwarder, and
// how often it then tries. If the backend is down, N nodes send about ln(N) probes a second.
func turnOf(self string, live []string, name lb.Name, all []forwarder) (after, every time.Duration) {
	seed := xxhash.Sum64String(name.String())
	ahead := 0
	own := rank(seed, self)
	for _, node := range live {
		if rank(seed, node) < own && !slices.ContainsFunc(all, func(f forwarder) bool { return f.Node == node && f.good() }) {
			ahead++
		}
	}
	behind := max(0, ahead+1-shortage(all))
	return time.Duration(bits.Len(uint(behind))) * turnLength, time.Duration(behind+1) * probeInterval
}

// isSurplus reports whether enough good forwarders precede that of self.
func isSurplus(self string, all []forwarder) bool {
	i := slices.IndexFunc(all, func(f forwarder) bool { return f.Node == self })
	return i >= 0 && shortage(all[:i]) == 0
}
