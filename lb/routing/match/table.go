package match

import (
	"iter"
	"slices"

	"causeway/lb/routing"
)

// scope is what routes attach to: a listener, or a Service port for all clients
// or for those of one namespace.
type scope struct {
	listener routing.ListenerKey
	service  routing.ServicePort
	clients  string
}

func scopeOf(p routing.Parent) scope { return scope{p.Listener, p.Service, p.Clients} }

// table holds the routes of one scope.
type table struct {
	attached     int
	hosts        map[string]*host
	certificates map[string][]certificate
	tlsHosts     map[string]tlsHost
	// ordered has the Ordered routes, oldest first. That one serves all requests.
	ordered []*Route
	// keepingForwarded counts those of attached that have KeepForwarded.
	keepingForwarded int
}

// tlsHost counts the routes that have TLS for a host, and those of them that
// redirect unmatched requests.
//
// A path that no rule matches is redirected unless the Ingress with spec.tls is exempt. A wildcard
// in spec.tls, or an entry without hosts, covers the matching hosts of that Ingress's own rules,
// where a wildcard rule stands for all names that it matches. A canary's spec.tls counts for
// nothing.
type tlsHost struct{ routes, unmatched int }

// countTLSHosts adds a route's hosts if delta is 1, and removes them if it is -1.
func (t *table) countTLSHosts(route *Route, delta int) {
	for _, name := range route.TLSHosts {
		key := hostKey(name)
		h := t.tlsHosts[key]
		h.routes += delta
		if route.RedirectUnmatched {
			h.unmatched += delta
		}
		t.tlsHosts[key] = h
		if h.routes == 0 {
			delete(t.tlsHosts, key)
		}
	}
}

type certificate struct {
	id    routing.ID
	route *Route
}

// host holds the entries of one host name. Each list is in order of precedence.
type host struct {
	entries            int
	paths, prefixes    map[string][]*Entry
	patterns, defaults []*Entry
	// longest bounds the prefixes, so that a long path costs no more.
	longest int
	// stringLengths has the [lengthBit] of each StringPrefix, so that few lookups
	// are needed within a path's segments.
	stringLengths uint64
}

func lengthBit(length int) uint64 { return 1 << (length % 64) }

func (x *Index) setRoute(id routing.ID, route *Route) {
	x.setServiceFilters(x.routes[id], route)
	if old := x.routes[id]; old != nil {
		for _, p := range old.attachments() {
			x.detach(old, p)
		}
		delete(x.routes, id)
	}

	if route == nil {
		return
	}

	x.routes[id] = route
	for _, p := range route.attachments() {
		x.attach(route, p)
	}
}

func (x *Index) attach(route *Route, p routing.Parent) {
	t := x.tables[scopeOf(p)]
	if t == nil {
		t = &table{
			hosts: map[string]*host{}, certificates: map[string][]certificate{},
			tlsHosts: map[string]tlsHost{},
		}
		x.tables[scopeOf(p)] = t
	}

	t.attached++
	if route.KeepForwarded {
		t.keepingForwarded++
		x.keepingForwarded.Add(1)
	}

	t.countTLSHosts(route, 1)
	x.parents[p.Service]++
	if route.Ordered {
		t.ordered = insert(t.ordered, route, compareRoutes)
	}

	for key, e := range route.placed(p) {
		if t.hosts[key] == nil {
			t.hosts[key] = &host{}
		}
		t.hosts[key].add(e)
	}

	for key, id := range route.certificates() {
		t.certificates[key] = insert(t.certificates[key], certificate{id, route}, func(a, b certificate) int { return compareRoutes(a.route, b.route) })
	}
}

func (x *Index) detach(route *Route, p routing.Parent) {
	t := x.tables[scopeOf(p)]
	for key, e := range route.placed(p) {
		h := t.hosts[key]
		h.remove(e)
		if h.entries == 0 {
			delete(t.hosts, key)
		}
	}

	for key := range route.certificates() {
		without(t.certificates, key, func(c certificate) bool { return c.route == route })
	}

	t.ordered = slices.DeleteFunc(t.ordered, func(r *Route) bool { return r == route })
	if route.KeepForwarded {
		t.keepingForwarded--
		x.keepingForwarded.Add(-1)
	}

	t.countTLSHosts(route, -1)
	t.attached--
	if t.attached == 0 {
		delete(x.tables, scopeOf(p))
	}

	x.parents[p.Service]--
	if x.parents[p.Service] == 0 {
		delete(x.parents, p.Service)
	}
}

// placed yields each of a route's entries with each host key that it has under
// a parent.
func (r *Route) placed(p routing.Parent) iter.Seq2[string, *Entry] {
	return func(yield func(string, *Entry) bool) {
		if r.Ordered {
			return
		}
		for _, e := range r.entries {
			names := p.Hostnames
			if e.Rule.Host != "" || len(names) == 0 {
				names = []string{e.Rule.Host}
			}
			for _, name := range names {
				if !yield(hostKey(name), e) {
					return
				}
			}
		}
	}
}

func (r *Route) certificates() iter.Seq2[string, routing.ID] {
	return func(yield func(string, routing.ID) bool) {
		for _, c := range r.Certificates {
			names := c.Hosts
			if len(names) == 0 {
				names = []string{""}
			}
			for _, name := range names {
				if !yield(hostKey(name), c.Certificate) {
					return
				}
			}
		}
	}
}

func (h *host) add(e *Entry) {
	h.entries++
	put := func(m *map[string][]*Entry) {
		if *m == nil {
			*m = map[string][]*Entry{}
		}
		(*m)[e.path] = insert((*m)[e.path], e, compareEntries)
	}
	switch {
	case e.Rule.Default:
		h.defaults = insert(h.defaults, e, compareEntries)
	case e.kind == byPattern:
		h.patterns = insert(h.patterns, e, compareEntries)
	case e.kind == byPath:
		put(&h.paths)
	default:
		put(&h.prefixes)
		h.longest = max(h.longest, len(e.path))
		if e.kind == byString {
			h.stringLengths |= lengthBit(len(e.path))
		}
	}
}

func (h *host) remove(e *Entry) {
	h.entries--
	same := func(other *Entry) bool { return other == e }
	switch {
	case e.Rule.Default:
		h.defaults = slices.DeleteFunc(h.defaults, same)
	case e.kind == byPattern:
		h.patterns = slices.DeleteFunc(h.patterns, same)
	case e.kind == byPath:
		without(h.paths, e.path, same)
	default:
		without(h.prefixes, e.path, same)
	}
}

// Route returns a route's current form, or nil.
func (x *Index) Route(id routing.ID) *Route {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.routes[id]
}

// IsParent reports whether a Service port has any route or filter.
func (x *Index) IsParent(p routing.ServicePort) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.parents[p] > 0 || x.filters[p] != nil
}
