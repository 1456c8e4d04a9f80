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
			key := e.EdgeKey
			key.Service = ""
			key.Gateway = Vertex{}
			key.Route = ""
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
	e.Egress.deriveFailures()
	e.Ingress.deriveFailures()
	for i := range group {
		if group[i].EdgeKey == e.EdgeKey {
			group[i].Egress.Add(e.Egress)
			group[i].Ingress.Add(e.Ingress)
			return group
		}
	}
	return append(group, e)
}

// deriveFailures completes the tally of an agent that does not count by kind.
func (t *Tally) deriveFailures() {
	if t.Failures == (Failures{}) {
		t.Failures.Denied = t.Denials
		t.Failures.HTTP = t.Errors
	}
}

// countOnce computes the tallies of edges that differ only in Service, gateway
// and route. Each gets its egress counts, and the destination's drops. What the
// destination has counted beyond the sum of the egress counts goes to the edge that
// it was counted for. If that has no Service, it goes to the source's busiest.
func countOnce(group []Edge) []Edge {
	slices.SortFunc(group, func(a, b Edge) int {
		return cmp.Or(cmp.Compare(b.Egress.traffic(), a.Egress.traffic()),
			cmp.Compare(b.Egress.activity(), a.Egress.activity()), compareEdges(b, a))
	})
	busiest := &group[0]
	var egress, ingress Tally
	for i := range group {
		e := &group[i]
		egress.Add(e.Egress)
		ingress.Add(e.Ingress)
		if i > 0 && e.Service == "" && e.Gateway == (Vertex{}) && e.Route == "" && busiest.Egress != (Tally{}) {
			busiest.Ingress.Add(e.Ingress)
			e.Ingress = Tally{}
		}
	}
	// The busiest comes last, because its Ingress includes the others' traffic.
	rest := ingress.beyond(egress)
	for i := len(group) - 1; i >= 0; i-- {
		e := &group[i]
		own := e.Ingress.beyond(e.Egress)
		excess := own.beyond(rest)
		excess.Drops = 0
		excess.Denials = 0
		excess.Failures.Denied = 0
		excess.Failures.NoBackend = 0
		excess.Failures.Dropped = 0
		own = own.beyond(excess)
		rest = rest.beyond(own)
		e.Tally = e.Egress
		e.Add(own)
	}
	explainUnanswered(group)
	return slices.DeleteFunc(group, func(e Edge) bool { return e.Tally == Tally{} })
}

// explainUnanswered counts a connection that its destination has denied only as
// denied, and on the edge of the Service that its source dialed.
func explainUnanswered(group []Edge) {
	var spare uint64 // of the first edge's denials
	for i := range group {
		e := &group[i]
		first := &group[0]
		explained := min(e.Ingress.Failures.Denied, e.Failures.Unanswered)
		e.Failures.Unanswered -= explained
		if i == 0 {
			spare = min(e.Ingress.Failures.Denied-explained, e.Ingress.Denials, e.Ingress.Drops)
			continue
		}
		n := min(spare, e.Failures.Unanswered)
		spare -= n
		e.Failures.Unanswered -= n
		first.Failures.Denied -= n
		first.Denials -= n
		first.Drops -= n
		e.Failures.Denied += n
		e.Denials += n
		e.Drops += n
	}
}

// Add adds the counts of o to t.
func (t *Tally) Add(o Tally) {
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
	if o.Failures != (Failures{}) {
		sums := t.Failures.counters()
		for i, n := range o.Failures.counters() {
			*sums[i] += *n
		}
	}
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
	o.Failures.Denied = 0
	o.Failures.NoBackend = 0
	o.Failures.Dropped = 0
	counted := o.Failures.counters()
	for i, n := range t.Failures.counters() {
		*n -= min(*n, *counted[i])
	}
	return t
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
