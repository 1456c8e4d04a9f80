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
	// Only the source's end knows the Service, so edges are grouped without it.
	groups := map[EdgeKey][]Edge{}
	for _, g := range graphs {
		merged.Window = max(merged.Window, g.Window)
		merged.Omitted += g.Omitted
		merged.Lost += g.Lost
		merged.Missing = append(merged.Missing, g.Missing...)
		for _, e := range g.Edges {
			key := e.EdgeKey
			key.Service = ""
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
	return merged
}

func addEdge(group []Edge, e Edge) []Edge {
	if e.Egress == (Tally{}) && e.Ingress == (Tally{}) {
		e.Egress = e.Tally
	}
	for i := range group {
		if group[i].Service == e.Service {
			group[i].Egress.add(e.Egress)
			group[i].Ingress.add(e.Ingress)
			return group
		}
	}
	return append(group, e)
}

// countOnce computes the tallies of edges that differ only in their Service.
// Each gets its egress counts. The busiest also gets what the destination has
// counted beyond their sum, and the destination's drops.
func countOnce(group []Edge) []Edge {
	var egress, ingress Tally
	for _, e := range group {
		egress.add(e.Egress)
		ingress.add(e.Ingress)
	}
	slices.SortFunc(group, func(a, b Edge) int {
		return cmp.Or(cmp.Compare(b.Egress.activity(), a.Egress.activity()), cmp.Compare(b.Service, a.Service))
	})
	for i := range group {
		group[i].Tally, group[i].Ingress = group[i].Egress, Tally{}
	}
	group[0].Ingress = ingress
	group[0].add(ingress.beyond(egress))
	return slices.DeleteFunc(group, func(e Edge) bool { return e.Tally == Tally{} })
}

func (t *Tally) add(o Tally) {
	t.Packets += o.Packets
	t.Bytes += o.Bytes
	t.ReplyPackets += o.ReplyPackets
	t.ReplyBytes += o.ReplyBytes
	t.Connections += o.Connections
	t.Requests += o.Requests
	t.Errors += o.Errors
	t.Latency += o.Latency
	t.Drops += o.Drops
	t.Denials += o.Denials
}

// beyond returns the part of t that the other end has not counted. That
// includes all drops, because a packet is dropped only once.
func (t Tally) beyond(o Tally) Tally {
	t.Packets -= min(t.Packets, o.Packets)
	t.Bytes -= min(t.Bytes, o.Bytes)
	t.ReplyPackets -= min(t.ReplyPackets, o.ReplyPackets)
	t.ReplyBytes -= min(t.ReplyBytes, o.ReplyBytes)
	t.Connections -= min(t.Connections, o.Connections)
	t.Requests -= min(t.Requests, o.Requests)
	t.Errors -= min(t.Errors, o.Errors)
	t.Latency -= min(t.Latency, o.Latency)
	return t
}

func (t Tally) activity() uint64 {
	return t.Packets + t.ReplyPackets + t.Connections + t.Requests + t.Drops
}

func compareEdges(a, b Edge) int {
	return cmp.Or(compareVertices(a.From, b.From), compareVertices(a.To, b.To),
		cmp.Compare(a.Service, b.Service), cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Port, b.Port))
}

func compareVertices(a, b Vertex) int {
	return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Workload, b.Workload))
}
