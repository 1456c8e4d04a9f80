package flow

import (
	"cmp"
	"slices"
)

// MaxEdges is the limit of a merged graph.
const MaxEdges = 10_000

// MergeGraphs combines the graphs of distinct nodes or clusters, and sorts the
// edges by key. Its results can be merged again. Beyond [MaxEdges], the edges
// with the least activity are omitted.
func MergeGraphs(graphs ...Graph) Graph {
	merged := Graph{Edges: []Edge{}}
	// Only the source's end knows the Service and the route, so edges are grouped
	// without them.
	groups := map[EdgeKey][]Edge{}
	for _, g := range graphs {
		merged.Window = max(merged.Window, g.Window)
		merged.Omitted += g.Omitted
		merged.Lost += g.Lost
		merged.Missing = append(merged.Missing, g.Missing...)
		merged.Series = append(merged.Series, g.Series...)
		merged.Restarted = append(merged.Restarted, g.Restarted...)
		for _, e := range g.Edges {
			key := e.direct()
			groups[key] = addEdge(groups[key], e)
		}
	}
	for _, group := range groups {
		merged.Edges = append(merged.Edges, countOnce(group)...)
	}
	if len(merged.Edges) > MaxEdges {
		slices.SortFunc(merged.Edges, func(a, b Edge) int {
			return cmp.Or(cmp.Compare(b.activity(), a.activity()), compareEdges(a, b))
		})
		merged.Omitted += len(merged.Edges) - MaxEdges
		merged.Edges = merged.Edges[:MaxEdges]
	}
	slices.SortFunc(merged.Edges, compareEdges)
	slices.SortFunc(merged.Missing, func(a, b NodeState) int { return cmp.Compare(a.Node, b.Node) })
	merged.Series = mergeSeries(merged.Series)
	return merged
}

func addEdge(group []Edge, e Edge) []Edge {
	if e.Egress == (Tally{}) && e.Ingress == (Tally{}) {
		e.Egress = e.Tally
	}
	for i := range group {
		if group[i].EdgeKey == e.EdgeKey {
			group[i].Egress.Add(e.Egress)
			group[i].Ingress.Add(e.Ingress)
			return group
		}
	}
	return append(group, e)
}

// Add adds the counts of o to t.
func (t *Tally) Add(o Tally) {
	t.Packets += o.Packets
	t.Bytes += o.Bytes
	t.ReplyPackets += o.ReplyPackets
	t.ReplyBytes += o.ReplyBytes
	t.Connections += o.Connections
	t.Requests += o.Requests
	t.Carriers += o.Carriers
	t.Errors += o.Errors
	t.Latency += o.Latency
	t.Drops += o.Drops
	t.Denials += o.Denials
	if o.Failures != (Failures{}) {
		sums := t.Failures.counters()
		for i, n := range o.Failures.counters() {
			*sums[i] += *n
		}
	}
}

// traffic counts what the destination's end sees too.
func (t Tally) traffic() uint64 { return t.Packets + t.ReplyPackets + t.Connections }

func (t Tally) activity() uint64 { return t.traffic() + t.Requests + max(t.Drops, t.Failures.Total()) }

func compareEdges(a, b Edge) int {
	return cmp.Or(compareVertices(a.From, b.From), compareVertices(a.To, b.To),
		cmp.Compare(a.Service, b.Service), cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Port, b.Port),
		compareVertices(a.Gateway, b.Gateway), cmp.Compare(a.Route, b.Route))
}

func compareVertices(a, b Vertex) int {
	return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Namespace, b.Namespace),
		cmp.Compare(a.Workload, b.Workload), cmp.Compare(a.Host, b.Host), cmp.Compare(a.Kind, b.Kind))
}
