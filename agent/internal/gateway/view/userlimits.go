package view

import (
	"slices"

	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// The proxy runs a rate limit by a header after the authentication that sets the
// header. This file shows them in that order.

// lastToSet returns the index of the last filter that a limit waits for, or -1.
func lastToSet(filters []routing.Filter, limit routing.Filter) int {
	for i, f := range slices.Backward(filters) {
		if f.MaySetIdentity(limit.LimitedHeader()) {
			return i
		}
	}
	return -1
}

// withUserLimitsInOrder moves limits behind the authentication of their own scope.
func withUserLimitsInOrder(filters []routing.Filter) []routing.Filter {
	filters = slices.Clone(filters)
	for i, f := range slices.Backward(filters) {
		if last := lastToSet(filters, f); last > i {
			filters = slices.Insert(slices.Delete(filters, i, i+1), last, f)
		}
	}
	return filters
}

// cutUserLimits separates the limits that wait for a later scope.
func cutUserLimits(filters, later []routing.Filter) (rest, limits []routing.Filter) {
	for _, f := range filters {
		if lastToSet(later, f) >= 0 && lastToSet(filters, f) < 0 {
			limits = append(limits, f)
		} else {
			rest = append(rest, f)
		}
	}
	return rest, limits
}

// laterFilters returns the filters of the matched rule, and those of its backends
// and their Services.
func laterFilters(x *match.Index, e match.Explanation) (rule, backends []routing.Filter) {
	if e.Entry == nil {
		return nil, nil
	}
	for _, b := range e.Entry.Rule.Backends {
		backends = slices.Concat(backends, b.Filters, serviceFilters(x, b.ServicePort))
	}
	return e.Entry.Rule.Filters, backends
}
