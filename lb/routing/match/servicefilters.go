package match

import (
	"slices"
	"sync/atomic"

	"causeway/lb/routing"
)

// ServiceFilters holds the rows whose Filters belong to one Service port. A
// change of any of them replaces it.
type ServiceFilters struct {
	// Rows has the oldest first.
	Rows []*Route
	// Prepared is for what the index's user derives from the rows.
	Prepared atomic.Value
}

func (s *ServiceFilters) rows() []*Route {
	if s == nil {
		return nil
	}
	return s.Rows
}

// FiltersOf returns a Service port's filters, or nil.
func (x *Index) FiltersOf(p routing.ServicePort) *ServiceFilters {
	if !x.AnyServiceFilters() {
		return nil
	}
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.filters[p]
}

// AnyServiceFilters reports whether any Service port has filters. It takes no lock.
func (x *Index) AnyServiceFilters() bool { return x.anyFilters.Load() }

// setServiceFilters replaces one version of a row with another. Either may be nil.
func (x *Index) setServiceFilters(old, route *Route) {
	x.clientCertificates += route.countClientCertificates() - old.countClientCertificates()
	for _, p := range old.filteredPorts() {
		if s := x.filters[p]; s != nil {
			rows := slices.DeleteFunc(slices.Clone(s.Rows), func(r *Route) bool { return r == old })
			x.filters[p] = (&ServiceFilters{Rows: rows})
			if len(rows) == 0 {
				delete(x.filters, p)
			}
		}
	}

	for _, p := range route.filteredPorts() {
		if rows := slices.Clone(x.filters[p].rows()); !slices.Contains(rows, route) {
			x.filters[p] = &ServiceFilters{Rows: insert(rows, route, compareRoutes)}
		}
	}
	x.anyFilters.Store(len(x.filters) > 0)
}

func (r *Route) filteredPorts() []routing.ServicePort {
	if r == nil {
		return nil
	}
	return r.FilteredPorts()
}

// attachments returns the parents whose requests the route takes part in matching.
// A row with only filters must not turn a port's unmatched requests into 404.
func (r *Route) attachments() []routing.Parent {
	if r.OnlyFilters() {
		return nil
	}
	return r.Parents
}
