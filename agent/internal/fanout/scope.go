package fanout

import (
	"slices"
	"strings"

	"causeway/internal/scope"
	"causeway/observe/flow"
)

// exposure is the part of this cluster's namespaces that a peer may see. It is
// looked up for each record, so that a change of scope applies to open streams.
type exposure struct {
	export  scope.Namespaces
	isLocal func(namespace string) bool
}

func (m *Mesh) exposureTo(peer string) (e exposure) {
	if m.cfg.Exports != nil {
		e.export = m.cfg.Exports(peer)
	}
	e.isLocal = m.cfg.IsLocalNamespace
	return e
}

func (e exposure) scoped() bool { return !e.export.All() }

func (e exposure) shows(namespace string) bool {
	return e.export.Has(namespace) && (e.isLocal == nil || !e.isLocal(namespace))
}

// showsEnd decides about an end in this cluster. A scope hides a pod whose
// namespace is not known yet.
func (e exposure) showsEnd(end flow.End) bool {
	return (end.Namespace == "" && end.Identity.Reserved()) || e.shows(end.Namespace)
}

// redact removes hidden names from a copy of a record whose ends are visible. A
// cluster-wide policy may be named after anything, so a scope hides it.
func (e exposure) redact(r *flow.Record, peer string) {
	if r.Service != nil && !e.shows(r.Service.Namespace) {
		r.Service = nil
	}
	hidden := func(p flow.Policy) bool { return p.Cluster != peer && !e.shows(p.Namespace) }
	if slices.ContainsFunc(r.Policies, hidden) {
		r.Policies = slices.DeleteFunc(slices.Clone(r.Policies), hidden)
	}
}

// showsEdge decides about an edge whose vertex in this cluster is ours.
func (e exposure) showsEdge(edge *flow.Edge, ours flow.Vertex) bool {
	namespace, _, _ := strings.Cut(edge.Service, "/")
	return (ours.Namespace == "" || e.shows(ours.Namespace)) && (namespace == "" || e.shows(namespace))
}
