package routing

import (
	"iter"
	"slices"
)

// Backends yields every valid backend that the route sends anything to,
// including mirrors and authorization servers. It may repeat one.
func (r *Route) Backends() iter.Seq[*Backend] {
	return func(yield func(*Backend) bool) {
		for i := range r.Rules {
			for j := range r.Rules[i].Backends {
				if b := &r.Rules[i].Backends[j]; b.Invalid == "" && !yield(b) {
					return
				}
			}
		}
		backendsOf(r.AllFilters())(yield)
	}
}

// Backends yields every valid backend that the listeners' filters send to.
func (l *Listeners) Backends() iter.Seq[*Backend] { return backendsOf(l.AllFilters()) }

func backendsOf(filters iter.Seq[*Filter]) iter.Seq[*Backend] {
	return func(yield func(*Backend) bool) {
		valid := func(b *Backend) bool { return b == nil || b.Invalid != "" || yield(b) }
		for f := range filters {
			switch {
			case f.Mirror != nil && !valid(&f.Mirror.Backend),
				f.Auth != nil && !valid(f.Auth.Backend),
				f.ExternalAuth != nil && !valid(&f.ExternalAuth.Backend),
				f.JWT != nil && slices.ContainsFunc(f.JWT.Providers, func(p JWTProvider) bool { return !valid(p.Backend) }):
				return
			}
		}
	}
}

// AllFilters yields the filters of the route, its rules and their backends.
func (r *Route) AllFilters() iter.Seq[*Filter] {
	return func(yield func(*Filter) bool) {
		if !each(r.Filters, yield) {
			return
		}
		for i := range r.Rules {
			if !each(r.Rules[i].Filters, yield) {
				return
			}
			for j := range r.Rules[i].Backends {
				if !each(r.Rules[i].Backends[j].Filters, yield) {
					return
				}
			}
		}
	}
}

// AllFilters yields the filters of all listeners.
func (l *Listeners) AllFilters() iter.Seq[*Filter] {
	return func(yield func(*Filter) bool) {
		for i := range l.Listeners {
			if !each(l.Listeners[i].Filters, yield) {
				return
			}
		}
	}
}

func each(filters []Filter, yield func(*Filter) bool) bool {
	for i := range filters {
		if !yield(&filters[i]) {
			return false
		}
	}
	return true
}

// Restricts reports whether the route has an access control, or is closed in
// place of one. Its Service ports must then never be served at L4.
func (r *Route) Restricts() bool {
	for f := range r.AllFilters() {
		if f.Restricts() {
			return true
		}
	}
	return slices.ContainsFunc(r.Rules, func(rule Rule) bool {
		return rule.Closed != nil && rule.Closed.Guards
	})
}
