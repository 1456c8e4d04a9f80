package match

import (
	"iter"
	"slices"

	"causeway/lb/routing"
)

// ClientCertificates returns the ClientCertificate filters that a request for a
// host may meet: those of the listener, of the rules that can serve the host, and
// of their backends' Service ports. It costs as much as the host has rules, and
// nothing while no route has such a filter.
func (x *Index) ClientCertificates(l *Listener, name []byte) (all []*routing.ClientCertificate) {
	add := func(filters []routing.Filter) {
		for i := range filters {
			if c := filters[i].ClientCertificate; c != nil && !slices.Contains(all, c) {
				all = append(all, c)
			}
		}
	}
	add(l.Filters)
	x.mu.RLock()
	defer x.mu.RUnlock()

	t := x.tables[scope{listener: l.Key}]
	if t == nil || x.clientCertificates == 0 {
		return all
	}

	for key, labels := range hostKeys(name) {
		for e := range t.hosts[string(key)].all() {
			if e.Rule.Closed != nil || (labels > 1 && e.Rule.Host != "") {
				continue
			}
			add(e.Rule.Filters)
			for i := range e.Rule.Backends {
				b := &e.Rule.Backends[i]
				add(b.Filters)
				for _, row := range x.filters[b.ServicePort].rows() {
					add(row.Filters)
				}
			}
		}
	}
	return all
}

// all yields the host's entries. h may be nil.
func (h *host) all() iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		each := func(list []*Entry) bool {
			return !slices.ContainsFunc(list, func(e *Entry) bool { return !yield(e) })
		}
		if h == nil || !each(h.patterns) || !each(h.defaults) {
			return
		}
		for _, byPath := range [...]map[string][]*Entry{h.paths, h.prefixes} {
			for _, list := range byPath {
				if !each(list) {
					return
				}
			}
		}
	}
}

// countClientCertificates accepts a nil route.
func (r *Route) countClientCertificates() (n int) {
	if r == nil {
		return 0
	}
	for f := range r.AllFilters() {
		if f.ClientCertificate != nil {
			n++
		}
	}
	return n
}
