package boundary

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
	"causeway/lb/routing"
)

// Snapshot evaluates boundaries on one node, at one time.
type Snapshot struct {
	Tables *table.Tables
	Read   statedb.ReadTxn
	Self   identity.NodeName
}

func (s Snapshot) view(name lb.Name) lb.ServiceView {
	v := lb.ServiceView{Self: s.Self.Cluster, Declared: s.Tables.ServicesNamed(s.Read, name)}
	v.Boundary = table.Boundary(s.Tables, s.Read, s.Self, lb.SelectorFor(v.Self, v.Declared))
	return v
}

// Handoffs yields each Service whose requests a route sends or mirrors to another,
// with that backend.
func Handoffs(r *routing.Route) iter.Seq2[lb.Name, *routing.Backend] {
	return func(yield func(lb.Name, *routing.Backend) bool) {
		for i := range r.Rules {
			rule := &r.Rules[i]
			more := true
			hand := func(from lb.Name, to []*routing.Backend) {
				for _, b := range to {
					if more && from != (lb.Name{}) && from != b.Service && b.Invalid == "" {
						more = yield(from, b)
					}
				}
			}
			all := mirrors(rule.Filters)
			for j := range rule.Backends {
				b := &rule.Backends[j]
				hand(b.Service, append(mirrors(rule.Filters), mirrors(b.Filters)...))
				all = append(append(all, b), mirrors(b.Filters)...)
			}
			for _, parent := range r.Parents {
				hand(parent.Service.Service, all)
			}
			if !more {
				return
			}
		}
	}
}

func mirrors(filters []routing.Filter) (all []*routing.Backend) {
	for i := range filters {
		if m := filters[i].Mirror; m != nil {
			all = append(all, &m.Backend)
		}
	}
	return all
}

// leak explains how a backend could take a Service's requests out of its boundary,
// or returns "". It ignores where the pods are now, which changes without notice.
func (s Snapshot) leak(from lb.Name, to *routing.Backend) string {
	boundary := s.view(from).Boundary
	switch {
	case boundary.Selector == "":
		return ""
	case to.External != "":
		return fmt.Sprintf("%s is an external host, outside the boundary of %s", to.Service, from)
	}
	target := s.view(to.Service)
	clusters := []string{target.Self}
	if local := target.Of(target.Self); local == nil || local.Global {
		clusters = slices.Sorted(maps.Keys(table.TrustedLabels(s.Tables, s.Read, s.Self)))
	}
	for _, cluster := range clusters {
		if target.Boundary.Admits(cluster) && !boundary.Admits(cluster) {
			return fmt.Sprintf("%s may use cluster %s, outside the boundary of %s: give both the same %s",
				to.Service, cluster, from, lb.AnnotationOnlyClusters)
		}
	}
	return ""
}

// Confine returns r, or a copy in which the backends and mirrors that would leave
// a boundary are invalid.
func (s Snapshot) Confine(r *routing.Route) *routing.Route {
	confined := cloneBackends(r)
	changed := false
	for from, to := range Handoffs(confined) {
		to.Invalid = s.leak(from, to)
		changed = changed || to.Invalid != ""
	}
	if !changed {
		return r
	}
	return confined
}

// cloneBackends copies the parts of a row that Handoffs points to.
func cloneBackends(r *routing.Route) *routing.Route {
	cloneMirrors := func(filters []routing.Filter) []routing.Filter {
		filters = slices.Clone(filters)
		for i := range filters {
			if m := filters[i].Mirror; m != nil {
				filters[i].Mirror = new(*m)
			}
		}
		return filters
	}
	r = new(*r)
	r.Rules = slices.Clone(r.Rules)
	for i := range r.Rules {
		rule := &r.Rules[i]
		rule.Filters = cloneMirrors(rule.Filters)
		rule.Backends = slices.Clone(rule.Backends)
		for j := range rule.Backends {
			rule.Backends[j].Filters = cloneMirrors(rule.Backends[j].Filters)
		}
	}
	return r
}
