// Package match finds the listener and the rule that serve a request, by the
// precedence rules of Gateway API and Ingress.
//
// An [Index] is updated one row at a time. The cost of a change and of a lookup
// does not grow with the number of routes, except for those that share a host
// and path, or use regular expressions on one host. Proxies and "gateway
// explain" use the same code, so they cannot disagree.
package match

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"causeway/internal/l4"
	"causeway/lb/routing"
)

// Index holds Gateways, listeners and routes. Rows may arrive in any order. It
// is safe for concurrent use.
type Index struct {
	mu        sync.RWMutex
	gateways  map[routing.ID]*routing.Gateway
	frontends map[netip.AddrPort][]Frontend // without an address: on the nodes
	lists     map[routing.ID][]*Listener
	ports     map[Port]*port
	routes    map[routing.ID]*Route
	tables    map[scope]*table
	// parents counts the routes' attachments to each Service port.
	parents map[routing.ServicePort]int
	filters map[routing.ServicePort]*ServiceFilters
	// keepingForwarded counts the attachments of routes with KeepForwarded.
	keepingForwarded atomic.Int64
	anyFilters       atomic.Bool
	// clientCertificates counts the routes' ClientCertificate filters.
	clientCertificates int
}

// Port is a TCP port of a Gateway.
type Port struct {
	Gateway routing.ID
	Number  uint16
}

// Frontend is what a connection's destination address leads to.
type Frontend struct {
	Gateway *routing.Gateway
	Port    Port
	// Internal is set for a cluster IP.
	Internal bool
}

// NewIndex returns an empty index.
func NewIndex() *Index {
	return &Index{
		gateways: map[routing.ID]*routing.Gateway{}, frontends: map[netip.AddrPort][]Frontend{},
		lists: map[routing.ID][]*Listener{}, ports: map[Port]*port{},
		routes: map[routing.ID]*Route{}, tables: map[scope]*table{},
		parents: map[routing.ServicePort]int{},
		filters: map[routing.ServicePort]*ServiceFilters{},
	}
}

// Apply writes or deletes a row, atomically for lookups. It ignores
// certificates and announcements.
func (x *Index) Apply(c routing.Change) {
	var route *Route
	if c.Route != nil {
		route = compile(c.Route)
	}

	x.mu.Lock()
	defer x.mu.Unlock()

	switch key := c.Key(); key.Table {
	case routing.Gateways:
		x.setGateway(key.ID, c.Gateway)
	case routing.ListenerLists:
		x.setListeners(key.ID, c.Listeners)
	case routing.Routes:
		x.setRoute(key.ID, route)
	}
}

func (x *Index) setGateway(id routing.ID, g *routing.Gateway) {
	if old := x.gateways[id]; old != nil {
		for address := range frontendsOf(old) {
			without(x.frontends, address, func(f Frontend) bool { return f.Gateway == old })
		}
		delete(x.gateways, id)
	}

	if g == nil {
		return
	}

	x.gateways[id] = g
	for address, f := range frontendsOf(g) {
		// Two rows may briefly claim one address while it moves between them.
		x.frontends[address] = insert(x.frontends[address], f, func(a, b Frontend) int {
			return compareIDs(a.Gateway.ID, b.Gateway.ID)
		})
	}
}

func frontendsOf(g *routing.Gateway) map[netip.AddrPort]Frontend {
	all := map[netip.AddrPort]Frontend{}
	for _, p := range g.Ports {
		if p.Protocol != l4.TCP {
			continue
		}
		f := Frontend{Gateway: g, Port: Port{g.ID, p.Number}}
		if g.OnNodes {
			all[netip.AddrPortFrom(netip.Addr{}, p.Number)] = f
		}
		if p.NodePort != 0 {
			all[netip.AddrPortFrom(netip.Addr{}, p.NodePort)] = f
		}
		for _, a := range g.Addresses {
			f.Internal = slices.Contains(g.ClusterIPs, a)
			all[netip.AddrPortFrom(a, p.Number)] = f
		}
	}
	return all
}

// Frontend returns the Gateway port at a connection's destination. An address
// that no Gateway has is taken for the node's own.
func (x *Index) Frontend(to netip.AddrPort) (Frontend, bool) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	found := x.frontends[to]
	if found == nil {
		found = x.frontends[netip.AddrPortFrom(netip.Addr{}, to.Port())]
	}
	if found == nil {
		return Frontend{}, false
	}
	return found[0], true
}

// Addresses returns the Gateways' virtual IPs with their TCP ports.
func (x *Index) Addresses() (all []netip.AddrPort) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	for a := range x.frontends {
		if a.Addr().IsValid() {
			all = append(all, a)
		}
	}
	return all
}

// Gateway returns a Gateway's current row, or nil.
func (x *Index) Gateway(id routing.ID) *routing.Gateway {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.gateways[id]
}

// insert adds v to a sorted list.
func insert[V any](list []V, v V, compare func(a, b V) int) []V {
	at, _ := slices.BinarySearchFunc(list, v, compare)
	return slices.Insert(list, at, v)
}

// without deletes values from one of a map's lists, and the list if that
// leaves it empty.
func without[K comparable, V any](m map[K][]V, key K, gone func(V) bool) {
	if left := slices.DeleteFunc(m[key], gone); len(left) > 0 {
		m[key] = left
	} else {
		delete(m, key)
	}
}
