package publish

import (
	"cmp"
	"maps"
	"net/http"
	"slices"

	"causeway/lb/routing"
)

// marker gives every rule that leads to a restricted Service port the filter
// ServiceFilters. A proxy then responds with 503 while the Service's row is missing.
//
// It is done here, where all rows pass, so that no translator can forget it.
type marker struct {
	// routes holds the rows with rules as they were written, and users their IDs by
	// the ports that they name.
	routes map[routing.ID]*routing.Route
	users  map[routing.ServicePort][]routing.ID
	// restrictedBy holds the ports of each restricting row without rules, and
	// restricted counts those rows.
	restrictedBy map[routing.ID][]routing.ServicePort
	restricted   map[routing.ServicePort]int
}

func newMarker() *marker {
	return &marker{
		routes: map[routing.ID]*routing.Route{}, users: map[routing.ServicePort][]routing.ID{},
		restrictedBy: map[routing.ID][]routing.ServicePort{},
		restricted:   map[routing.ServicePort]int{},
	}
}

// mark returns the changes to store. They include the routes whose marks change.
// A Service's row is stored before the rules that need it, and deleted after them.
// A guard opens ports, so it follows the rows that restrict them.
func (m *marker) mark(changes []routing.Change) []routing.Change {
	was := map[routing.ServicePort]bool{}
	var first, rest, last []routing.Change
	for _, c := range latest(changes) {
		key := c.Key()
		if key.Table != routing.Routes {
			rest = append(rest, c)
			continue
		}
		lifts := m.restrictedBy[key.ID] != nil
		c.Route = m.note(key.ID, c.Route, was)
		switch {
		case m.restrictedBy[key.ID] != nil:
			first = append(first, c)
		case lifts && m.routes[key.ID] == nil, c.Route != nil && len(c.Route.Guards) > 0:
			last = append(last, c)
		default:
			rest = append(rest, c)
		}
	}

	stale := map[routing.ID]struct{}{}
	for port, before := range was {
		if before != (m.restricted[port] > 0) {
			for _, id := range m.users[port] {
				stale[id] = struct{}{}
			}
		}
	}

	for i, c := range rest {
		if c.Route != nil {
			delete(stale, c.Route.ID)
			rest[i].Route = m.marked(c.Route)
		}
	}

	byName := func(a, b routing.ID) int { return cmp.Compare(a.String(), b.String()) }
	for _, id := range slices.SortedFunc(maps.Keys(stale), byName) {
		rest = append(rest, routing.Change{Route: m.marked(m.routes[id])})
	}
	return slices.Concat(first, rest, last)
}

// latest returns the last change of each row, in order.
func latest(changes []routing.Change) []routing.Change {
	kept := make([]routing.Change, 0, len(changes))
	seen := make(map[routing.Key]bool, len(changes))
	for _, c := range slices.Backward(changes) {
		if key := c.Key(); !seen[key] {
			seen[key] = true
			kept = append(kept, c)
		}
	}
	slices.Reverse(kept)
	return kept
}

// note replaces a row, which is nil if it is gone, and returns what to store. It
// records in was whether the ports that it affects were restricted at first.
func (m *marker) note(
	id routing.ID, r *routing.Route, was map[routing.ServicePort]bool,
) *routing.Route {
	count := func(delta int) {
		for _, port := range m.restrictedBy[id] {
			if _, seen := was[port]; !seen {
				was[port] = m.restricted[port] > 0
			}
			m.restricted[port] += delta
			if m.restricted[port] == 0 {
				delete(m.restricted, port)
			}
		}
	}
	count(-1)
	delete(m.restrictedBy, id)
	if old := m.routes[id]; old != nil {
		for _, port := range portsOf(old) {
			m.users[port] = slices.DeleteFunc(m.users[port], func(user routing.ID) bool {
				return user == id
			})
			if len(m.users[port]) == 0 {
				delete(m.users, port)
			}
		}
		delete(m.routes, id)
	}

	switch {
	case r == nil:
	case r.OnlyFilters():
		r = storable(r)
		if r.Restricts() {
			m.restrictedBy[id] = r.FilteredPorts()
			count(1)
		}
	case id.Kind != routing.KindUDPRoute:
		m.routes[id] = r
		for _, port := range portsOf(r) {
			m.users[port] = append(m.users[port], id)
		}
	}
	return r
}

// storable returns a row of a Service's filters, or a closed one if it has an access control
// and is too large. Deleting it, as for a route that is too large, would open the Service.
func storable(r *routing.Route) *routing.Route {
	if !r.Restricts() {
		return r
	}
	if _, err := (routing.Change{Route: r}).Encode(); err == nil {
		return r
	}

	closed := *r
	closed.Filters = []routing.Filter{{Respond: &routing.Respond{
		Status: http.StatusServiceUnavailable, Body: "route is invalid\n",
		Closed: "its policies are too large",
	}}}
	return &closed
}

// portsOf returns a route's Service parents and the ports that it sends to.
func portsOf(r *routing.Route) (ports []routing.ServicePort) {
	add := func(p routing.ServicePort) {
		if p != (routing.ServicePort{}) && !slices.Contains(ports, p) {
			ports = append(ports, p)
		}
	}
	for _, p := range r.Parents {
		add(p.Service)
	}
	for b := range r.Backends() {
		add(b.ServicePort)
	}
	return ports
}

// marked returns a route with its marks, which is r itself if it needs none.
func (m *marker) marked(r *routing.Route) *routing.Route {
	if len(m.restricted) == 0 || m.routes[r.ID] != r {
		return r
	}

	out := r
	for i := range r.Rules {
		var marks []routing.Filter
		for _, port := range portsOf(&routing.Route{Parents: r.Parents, Rules: r.Rules[i : i+1]}) {
			if m.restricted[port] > 0 {
				marks = append(marks, routing.Filter{ServiceFilters: &port})
			}
		}

		if marks == nil {
			continue
		}

		if out == r {
			out = new(*r)
			out.Rules = slices.Clone(r.Rules)
		}

		rule := &out.Rules[i]
		rule.Filters = slices.Concat(marks, rule.Filters)
		if rule.Canary != nil { // Only its backends' filters run.
			rule.Backends = slices.Clone(rule.Backends)
			for j := range rule.Backends {
				rule.Backends[j].Filters = slices.Concat(marks, rule.Backends[j].Filters)
			}
		}
	}

	if out != r {
		closeIfTooLarge(out, r.Restricts())
	}
	return out
}

// closeIfTooLarge closes the marked rules of a route that its marks have made too
// large. The row would otherwise be deleted, and its requests reach broader rules.
func closeIfTooLarge(r *routing.Route, guards bool) {
	if _, err := (routing.Change{Route: r}).Encode(); err == nil {
		return
	}
	closed := &routing.Closed{
		Status: http.StatusServiceUnavailable, Reason: "too large: split it", Guards: guards,
	}
	for i := range r.Rules {
		if rule := &r.Rules[i]; len(rule.Filters) > 0 && rule.Filters[0].ServiceFilters != nil {
			rule.Closed = closed
			rule.Filters = nil
			rule.Backends = nil
		}
	}
}
