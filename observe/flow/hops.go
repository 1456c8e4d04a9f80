package flow

import (
	"slices"

	"causeway/identity"
)

// Hops returns a merged graph as a map draws it. The result cannot be merged again.
//
// Requests through a gateway become two edges, from the client to the Gateway and
// from there to the backend, and both keep Gateway and Route. Only the second has
// the Service, so sums by Service count each request once. The connections of the
// "ingress" identity move to the Gateway whose requests they carry. All external
// clients are one "world", also those that a node has forwarded.
func (g Graph) Hops() Graph {
	// A gateway's proxy has one identity for all Gateways, so its connections go to
	// the one with the most requests from that client, or to that backend.
	type link struct {
		cluster string
		other   Vertex
		inbound bool
	}
	busiest := map[link]Edge{}
	for _, e := range g.Edges {
		if e.Gateway == (Vertex{}) {
			continue
		}
		for _, l := range []link{{e.Gateway.Cluster, oneWorld(e.From), true}, {e.Gateway.Cluster, e.To, false}} {
			if e.Requests > busiest[l].Requests {
				busiest[l] = e
			}
		}
	}
	tallies := map[EdgeKey]Tally{}
	add := func(key EdgeKey, t Tally) {
		t.Add(tallies[key])
		tallies[key] = t
	}
	for _, e := range g.Edges {
		key := e.EdgeKey
		key.From = oneWorld(key.From)
		if key.Gateway != (Vertex{}) {
			add(EdgeKey{From: key.From, To: key.Gateway, Protocol: key.Protocol, Gateway: key.Gateway, Route: key.Route},
				e.Tally)
			key.From = key.Gateway
			if !key.To.is(identity.Ingress) {
				add(key, e.Tally)
			}
			continue
		}
		if via, ok := busiest[link{key.To.Cluster, key.From, true}]; ok && key.To.is(identity.Ingress) {
			key.To = via.Gateway
		}
		if via, ok := busiest[link{key.From.Cluster, key.To, false}]; ok && key.From.is(identity.Ingress) {
			key.From = via.Gateway
		}
		add(key, e.Tally)
	}
	g.Edges = make([]Edge, 0, len(tallies))
	for key, t := range tallies {
		g.Edges = append(g.Edges, Edge{EdgeKey: key, Tally: t})
	}
	slices.SortFunc(g.Edges, compareEdges)
	return g
}

func (v Vertex) is(reserved identity.Number) bool {
	return v.Namespace == "" && v.Kind == "" && v.Workload == reserved.String()
}

func oneWorld(v Vertex) Vertex {
	if v.is(identity.World) {
		v.Cluster = ""
	}
	return v
}
