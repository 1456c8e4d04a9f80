package routing

import (
	"iter"
	"slices"

	"causeway/lb"
)

// Guard says that an access control names a Service, which need not exist. Agents
// close the ports that are not listed, so that a new or renamed one is not served
// before its rows are written.
type Guard struct {
	Service lb.Name  `json:"service"`
	Ports   []string `json:"ports,omitempty"`
}

// GuardedServices returns the Services whose [AccessOf] depends on the row.
func (r *Route) GuardedServices() (names []lb.Name) {
	for _, g := range r.Guards {
		names = append(names, g.Service)
	}
	for _, p := range r.RestrictedPorts() {
		if !slices.Contains(names, p.Service) {
			names = append(names, p.Service)
		}
	}
	return names
}

// AccessOf returns the access controls that rows give a Service.
func AccessOf(service lb.Name, rows iter.Seq[*Route]) (a lb.Access) {
	for r := range rows {
		for _, g := range r.Guards {
			if g.Service == service {
				a.Guarded = true
				a.Seen = append(a.Seen, g.Ports...)
			}
		}
		for _, p := range r.RestrictedPorts() {
			if p.Service != service {
				continue
			}
			if a.Ports == nil {
				a.Ports = map[string]lb.Controls{}
				a.Settings = map[string]lb.ControlSettings{}
			}
			a.Ports[p.Port] = a.Ports[p.Port].With(r.controls())
			a.Settings[p.Port] = a.Settings[p.Port].With(r.controlSettings()...)
		}
	}
	return a
}

// controls returns the kinds of the row's access controls.
func (r *Route) controls() (all lb.Controls) {
	prefix := r.controlPrefix()
	for f := range r.AllFilters() {
		if f.Restricts() {
			all = all.With(prefix + f.control())
		}
	}
	if slices.ContainsFunc(r.Rules, func(rule Rule) bool { return rule.Closed != nil && rule.Closed.Guards }) {
		all = all.With(prefix + lb.ControlClosed)
	}
	return all
}

// controlPrefix returns the prefix of the row's kinds of access control.
func (r *Route) controlPrefix() lb.Controls {
	if r.OnlyFilters() {
		return ""
	}
	return lb.RouteControl
}

// control returns the kind of a filter that restricts. Peers compare these names.
func (f *Filter) control() lb.Controls {
	switch {
	case f.Sources != nil:
		return "sourceRanges"
	case f.RateLimit != nil:
		return "rateLimits"
	case f.ConnectionLimit != nil:
		return "connectionLimit"
	case f.ClientCertificate != nil:
		return "clientCertificate"
	case f.BasicAuth != nil:
		return "basicAuth"
	case f.JWT != nil:
		return "jwt"
	case f.Auth != nil:
		return "forwardAuth"
	case f.ExternalAuth != nil:
		return "externalAuth"
	case f.Respond != nil && f.Respond.Closed == "":
		return "directResponse"
	}
	return lb.ControlClosed
}

// AccessRows holds the rows that have [Route.GuardedServices].
type AccessRows map[ID]*Route

// Update records a row's change, and returns the Services whose access controls it
// may affect.
func (a AccessRows) Update(r *Route, gone bool) (changed []lb.Name) {
	if old := a[r.ID]; old != nil {
		changed = old.GuardedServices()
		delete(a, r.ID)
	}
	if names := r.GuardedServices(); !gone && len(names) > 0 {
		a[r.ID] = r
		changed = append(changed, names...)
	}
	return changed
}
