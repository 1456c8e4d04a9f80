// Package strays tracks the nodes of this cluster that run without an entry in etcd.
//
// A rotation of the gossip keys does not wait for them, because revoked nodes look the
// same. They then vanish from gossip, but still enforce their last known state.
package strays

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/identity"
)

// dialTimeout is well below the timeout of a request for the cluster's members.
const dialTimeout = time.Second

// Tracker is safe for concurrent use. Its zero value is ready.
type Tracker struct {
	mu    sync.Mutex
	known map[string]netip.AddrPort
}

// Update takes the gossip addresses of the unregistered members by name. It returns
// their names, and those of earlier ones that still accept connections there.
func (t *Tracker) Update(members map[string]netip.AddrPort, registered []identity.Node) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	taken := map[netip.Addr]bool{}
	for _, node := range registered {
		delete(t.known, node.Name)
		taken[node.Address] = true
	}
	running := map[string]netip.AddrPort{}
	maps.Copy(running, members)
	var dials sync.WaitGroup
	var mu sync.Mutex
	for name, at := range t.known {
		if _, gossips := members[name]; gossips || taken[at.Addr()] {
			continue
		}
		dials.Go(func() {
			if conn, err := net.DialTimeout("tcp", at.String(), dialTimeout); err == nil {
				conn.Close()
				mu.Lock()
				defer mu.Unlock()
				running[name] = at
			}
		})
	}
	dials.Wait()
	t.known = running
	return slices.Sorted(maps.Keys(running))
}
