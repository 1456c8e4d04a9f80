package resets

import (
	"sync"

	"causeway/internal/problem"
)

// Paths on which connections are reset, as labels of the metrics.
const pathSocket, pathExternal, pathProxy = "socket", "external", "proxy"

// results is what other goroutines may read about the sweeps.
type results struct {
	mu                         sync.Mutex
	sockets, external, proxied uint64
	problems                   problem.Latest
}

// Counts returns the number of connections that were reset, by path.
func (r *results) Counts() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return map[string]uint64{pathSocket: r.sockets, pathExternal: r.external, pathProxy: r.proxied}
}

func (r *results) count(sockets, external, proxied int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sockets += uint64(sockets)
	r.external += uint64(external)
	r.proxied += uint64(proxied)
}

// Problems describes why the last sweep failed, while another is due.
func (r *results) Problems() problem.List { return r.problems.Problems() }
