package redact

import (
	"cmp"
	"hash/maphash"
	"slices"
	"strings"

	"causeway/observe/flow"
)

// The IDs of a gateway and a route in another namespace.
const (
	otherGateway = "Gateway/" + Others
	otherRoute   = "Route/" + Others
)

var sequenceSeed = maphash.MakeSeed()

func whoOf(e flow.End) *flow.Who { return cmp.Or(e.Who, &flow.Who{}) }

// hides reports whether an end is, or may be, a pod or Service of another namespace.
func (v View) hides(e flow.End) bool {
	who := whoOf(e)
	return !v.Has(who.Namespace) && (who.Namespace != "" || who.Pod != "" || !e.Identity.Reserved())
}

// Record returns what the user sees of a record, or nil.
func (v View) Record(from *flow.Record) *flow.Record {
	ownSource := v.Has(whoOf(from.Source).Namespace)
	ownDestination := v.Has(whoOf(from.Destination).Namespace)
	ownService := from.Service != nil && v.Has(from.Service.Namespace)
	ownRoute := from.Request != nil && (v.ownsID(from.Request.Parent) || v.ownsID(from.Request.Route))
	if !ownSource && !ownDestination && !ownService && !ownRoute {
		return nil
	}
	r := listed(from)
	r.Source, r.Destination = v.end(r.Source, ownDestination), v.end(r.Destination, ownSource)
	// Gaps in the sequence would count the other traffic.
	r.Sequence = maphash.Comparable(sequenceSeed, r.Sequence) >> 11
	if (r.Direction != flow.Ingress && v.hides(from.Source)) || (r.Direction != flow.Egress && v.hides(from.Destination)) {
		cluster, _, _ := strings.Cut(r.Node, "/")
		r.Node = cluster + "/" + hiddenText
		r.Detail = ""
	}
	// elsewhere is set if another namespace serves the traffic.
	elsewhere := v.hides(from.Destination) || (r.Service != nil && !ownService && !ownDestination)
	if !ownService {
		r.Service = nil
	}
	r.Policies = keep(r.Policies, func(p flow.Policy) bool { return v.Has(p.Namespace) })
	if elsewhere || len(r.Policies) < len(from.Policies) {
		r.Detail = ""
	}
	if q := r.Request; q != nil {
		if elsewhere {
			q.Host = ""
			q.Path = ""
		}
		if v.hidesName(q.Host, true) || (from.Service != nil && !ownService) {
			q.Host = ""
		}
		q.Parent, q.Route = v.parent(q.Parent), v.route(q.Route)
	}
	if r.DNS != nil {
		// The reason for NXDOMAIN names only that Service.
		v.dns(r.DNS, ownSource)
		if r.DNS.Unresolved != "" {
			r.Detail = from.Detail
		} else if from.DNS.Unresolved != "" {
			r.Detail = ""
		}
	}
	return r
}

// end keeps the cluster and port of a hidden end, by which records are joined. DNS
// names are those that the other end has resolved.
func (v View) end(e flow.End, ownOtherEnd bool) flow.End {
	e.Who = whoOf(e)
	if v.hides(e) {
		return flow.End{Port: e.Port, Who: &flow.Who{Cluster: e.Cluster, Workload: Others}}
	}
	e.Names = keep(e.Names, func(name string) bool { return ownOtherEnd && !v.hidesName(name, true) })
	return e
}

// parent keeps a cluster-scoped one, which is an IngressClass.
func (v View) parent(id string) string {
	switch {
	case strings.Count(id, "/") < 2, v.ownsID(id):
		return id
	case strings.HasPrefix(id, "Service/"):
		return ""
	}
	return otherGateway
}

func (v View) route(id string) string {
	if id == "" || v.ownsID(id) {
		return id
	}
	return otherRoute
}

// dns shows only the queries of the user's own pods.
func (v View) dns(d *flow.DNS, ownSource bool) {
	resolved := d.RCode == "NOERROR"
	hidden := func(name string) bool { return v.hidesName(name, resolved) }
	if !ownSource || hidden(d.Query) || slices.ContainsFunc(d.CNAMEs, hidden) {
		*d = flow.DNS{Query: hiddenText, Type: d.Type, RCode: d.RCode}
	}
}

// hidesName reports whether a DNS name may be in another namespace. It goes by the
// name's form, since a list of namespaces would let users test which ones exist.
// Names that did not resolve include the products of search paths, such as
// db.other.own.svc.cluster.local.
func (v View) hidesName(name string, resolved bool) bool {
	name, _, _ = strings.Cut(strings.ToLower(name), ":")
	labels := strings.Split(strings.TrimSuffix(name, "."), ".")
	for i, label := range slices.Backward(labels) {
		if i > 0 && (label == "svc" || label == "pod") {
			return !v.Has(labels[i-1]) || (i > 2 && !resolved) || slices.Contains(labels[:i], "svc")
		}
	}
	return !resolved && labels[len(labels)-1] == "local"
}

// Graph returns the edges that involve the user's namespaces. Those that differ only
// in hidden names become one, so that their number says nothing.
func (v View) Graph(from flow.Graph) flow.Graph {
	edges := from.Edges
	from.Edges = nil
	g := listed(from)
	g.Edges = []flow.Edge{}
	index := map[flow.EdgeKey]int{}
	for _, e := range edges {
		if !v.Has(e.From.Namespace) && !v.Has(e.To.Namespace) && !v.Has(e.Gateway.Namespace) &&
			!v.owns(e.Service) && !v.ownsID(e.Route) {
			continue
		}
		if e.Failures.Unresolved > 0 && !v.owns(e.Service) {
			continue // A pod could probe for the Services of other namespaces.
		}
		e = listed(e)
		e.EdgeKey = v.edgeKey(e.EdgeKey)
		if i, known := index[e.EdgeKey]; known {
			g.Edges[i].Add(e.Tally)
			g.Edges[i].Egress.Add(e.Egress)
			g.Edges[i].Ingress.Add(e.Ingress)
		} else {
			index[e.EdgeKey] = len(g.Edges)
			g.Edges = append(g.Edges, e)
		}
	}
	// The agent's order is that of the hidden names.
	slices.SortFunc(g.Edges, func(a, b flow.Edge) int {
		return cmp.Or(compareVertices(a.From, b.From), compareVertices(a.To, b.To), cmp.Compare(a.Service, b.Service),
			cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Port, b.Port), compareVertices(a.Gateway, b.Gateway),
			cmp.Compare(a.Route, b.Route))
	})
	return g
}

func compareVertices(a, b flow.Vertex) int {
	return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Namespace, b.Namespace),
		cmp.Compare(a.Workload, b.Workload), cmp.Compare(a.Host, b.Host), cmp.Compare(a.Kind, b.Kind))
}

func (v View) edgeKey(k flow.EdgeKey) flow.EdgeKey {
	if !v.Has(k.From.Namespace) || v.hidesName(k.To.Host, true) {
		k.To.Host = ""
	}
	k.From, k.To, k.Gateway, k.Route = v.vertex(k.From), v.vertex(k.To), v.vertex(k.Gateway), v.route(k.Route)
	if !v.owns(k.Service) {
		k.Service = ""
	}
	return k
}

func (v View) vertex(from flow.Vertex) flow.Vertex {
	if v.Has(from.Namespace) || (from.Namespace == "" && (from.Kind != "" || isReserved(from.Workload))) {
		return from
	}
	hidden := flow.Vertex{Cluster: from.Cluster, Workload: Others}
	if from.Kind != "" {
		hidden.Kind = "Gateway"
	}
	return hidden
}

// isReserved reports whether a vertex without a namespace is no pod.
func isReserved(workload string) bool {
	return slices.Contains([]string{"", "world", "host", "remote-node", "ingress", "health", "init", "unknown"}, workload)
}
