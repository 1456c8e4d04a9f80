package servicemap

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"causeway/flow"
)

// edgesOf parses calls such as "east/a>west/b", all in one namespace.
func edgesOf(calls string) (edges []flow.Edge) {
	vertex := func(text string) flow.Vertex {
		cluster, workload, _ := strings.Cut(text, "/")
		return flow.Vertex{Cluster: cluster, Namespace: "shop", Workload: workload}
	}
	for call := range strings.FieldsSeq(calls) {
		from, to, _ := strings.Cut(call, ">")
		edges = append(edges, flow.Edge{EdgeKey: flow.EdgeKey{From: vertex(from), To: vertex(to)}, Tally: flow.Tally{Connections: 1}})
	}
	return edges
}

func randomEdges(r *rand.Rand, workloads, namespaces, n int) (edges []flow.Edge) {
	vertex := func(i int) flow.Vertex {
		return flow.Vertex{Cluster: fmt.Sprint("c", i%3), Namespace: fmt.Sprint("ns", i%namespaces), Workload: fmt.Sprint("w", i)}
	}
	for i := range n {
		edges = append(edges, flow.Edge{EdgeKey: flow.EdgeKey{From: vertex(i % workloads), To: vertex(r.IntN(workloads))}, Tally: flow.Tally{Connections: 1}})
	}
	return edges
}

func positions(m *Map) map[string]Box {
	all := map[string]Box{}
	for _, c := range m.Cards {
		all[c.Cluster+"/"+c.Workload] = c.Box
	}
	return all
}

func TestCallsGoFromLeftToRight(t *testing.T) {
	at := positions(Build(edgesOf("east/web>east/cart east/web>west/cart east/cart>east/db east/web>east/db east/db>east/cart east/db>east/db"), Filter{}))
	if at["east/web"].X >= at["east/cart"].X || at["east/cart"].X >= at["east/db"].X {
		t.Errorf("want web, cart, db from left to right: %v", at)
	}
	if at["east/cart"].X != at["west/cart"].X {
		t.Errorf("want one column for cart in both clusters: %v", at)
	}
}

func TestLayoutOfRandomGraphs(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for workloads := 1; workloads < 70; workloads++ {
		edges := randomEdges(r, workloads, 4, 1+r.IntN(2*workloads))
		m := Build(edges, Filter{})
		for i, c := range m.Cards {
			lane := m.Lanes[slices.IndexFunc(m.Lanes, func(l Lane) bool { return l.Cluster == c.Cluster })]
			if c.X < 0 || c.X+c.W > lane.W || c.Y < lane.Y || c.Y+c.H > lane.Y+lane.H {
				t.Fatalf("%v at %v is outside its cluster at %v", c.Vertex, c.Box, lane.Box)
			}
			for _, o := range m.Cards[:i] {
				if c.X < o.X+o.W && o.X < c.X+c.W && c.Y < o.Y+o.H && o.Y < c.Y+c.H {
					t.Fatalf("%v overlaps %v", c.Vertex, o.Vertex)
				}
			}
		}
		r.Shuffle(len(edges), func(i, j int) { edges[i], edges[j] = edges[j], edges[i] })
		for i := range edges {
			edges[i].Connections = 1 + r.Uint64N(1e6)
		}
		if before, after := fmt.Sprint(positions(m)), fmt.Sprint(positions(Build(edges, Filter{}))); before != after {
			t.Fatalf("other rates moved the cards:\n%s\n%s", before, after)
		}
	}
}

func TestLargeGraphs(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	edges := randomEdges(r, 2000, 50, 6000)
	m := Build(edges, Filter{})
	if len(m.Cards) != 150 || m.Collapsed != 2000 || len(m.Links) != maxLinks || m.HiddenLinks == 0 {
		t.Errorf("got %d cards for %d workloads and %d+%d links, want a card for each namespace and cluster", len(m.Cards), m.Collapsed, len(m.Links), m.HiddenLinks)
	}
	workloads := slices.DeleteFunc(Build(edges, Filter{Namespace: "ns7"}).Cards, func(c *Card) bool { return c.Workload == "" })
	if len(workloads) != 40 || slices.ContainsFunc(workloads, func(c *Card) bool { return c.Namespace != "ns7" || c.Context }) {
		t.Errorf("ns7 has %d workload cards, want its own 40", len(workloads))
	}
	if _, ok := positions(Build(edges, Filter{Search: "W1999"}))["c1/w1999"]; !ok {
		t.Error("a search does not find its workload")
	}

	edges = randomEdges(r, 2000, 1, 2000)
	edges[1999].Drops = 1
	m = Build(edges, Filter{Namespace: "ns0"})
	if len(m.Cards) != maxCards || m.HiddenCards != 2000-maxCards || !slices.ContainsFunc(m.Links, func(l *Link) bool { return l.Drops > 0 }) {
		t.Errorf("one large namespace: got %d+%d cards, want the limit, including the link with a drop", len(m.Cards), m.HiddenCards)
	}
}
