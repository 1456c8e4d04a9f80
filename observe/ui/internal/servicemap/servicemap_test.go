package servicemap

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"causeway/observe/flow"
)

// edgesOf parses calls such as "east/a>west/b", all in one namespace.
func edgesOf(calls string) (edges []flow.Edge) {
	vertex := func(text string) flow.Vertex {
		cluster, workload, _ := strings.Cut(text, "/")
		return flow.Vertex{Cluster: cluster, Namespace: "shop", Workload: workload}
	}
	for call := range strings.FieldsSeq(calls) {
		from, to, _ := strings.Cut(call, ">")
		edges = append(edges, flow.Edge{From: vertex(from), To: vertex(to), Connections: 1})
	}
	return edges
}

func randomEdges(r *rand.Rand, workloads, namespaces, n int) (edges []flow.Edge) {
	vertex := func(i int) flow.Vertex {
		return flow.Vertex{Cluster: fmt.Sprint("c", i%3), Namespace: fmt.Sprint("ns", i%namespaces), Workload: fmt.Sprint("w", i)}
	}
	for i := range n {
		edges = append(edges, flow.Edge{From: vertex(i % workloads), To: vertex(r.IntN(workloads)), Connections: 1})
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

func TestFramesHoldOnlyTheirNamespace(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	for workloads := 1; workloads < 200; workloads += 3 {
		m := Build(randomEdges(r, workloads, 5, 1+r.IntN(2*workloads)), Filter{Expanded: []string{"ns1", "ns2"}})
		for _, c := range m.Cards {
			if c.Workload == "" && (c.Namespace == "ns1" || c.Namespace == "ns2") {
				t.Fatalf("%v is not expanded", c.Vertex)
			}
			var in []string
			for _, f := range m.Frames {
				if c.X < f.X+f.W && f.X < c.X+c.W && c.Y < f.Y+f.H && f.Y < c.Y+c.H {
					in = append(in, f.Cluster+"/"+f.Namespace)
				}
			}
			own := []string{c.Cluster + "/" + c.Namespace}
			if (c.Workload != "" && !slices.Equal(in, own)) || (c.Workload == "" && in != nil) {
				t.Fatalf("of %d workloads, %v is in the frames %v", workloads, c.Vertex, in)
			}
		}
	}
}

func TestLinksHaveTheirOwnTracks(t *testing.T) {
	m := Build(edgesOf("e/a>e/m e/b>e/m e/c>e/m e/m>e/z e/a>e/z e/b>e/z e/c>e/z"), Filter{})
	middle := positions(m)["e/m"]
	tracks := map[int]bool{}
	for _, l := range m.Links {
		if before, _, passes := strings.Cut(l.Path, "H"); passes {
			y, _ := strconv.Atoi(before[strings.LastIndexByte(before, ' ')+1:])
			tracks[y] = true
			if y >= middle.Y && y <= middle.Y+middle.H {
				t.Errorf("%v → %v runs through a card", l.From, l.To)
			}
		}
	}
	if len(tracks) != 3 {
		t.Errorf("3 links pass the middle column on %d tracks", len(tracks))
	}
}

func TestTitlesDiffer(t *testing.T) {
	long := strings.Repeat("x", 25)
	edges := edgesOf(fmt.Sprintf("e/nightly-database-backup-eu>e/nightly-database-backup-us "+
		"e/%[1]s1%[1]s>e/%[1]s2%[1]s e/%[1]s%[1]sa>e/%[1]s%[1]sb", long))
	titles := map[string]bool{}
	for _, c := range Build(edges, Filter{}).Cards {
		titles[c.Title] = true
	}
	if len(titles) != 6 || !titles["nightly-database-backup-eu"] || !titles[long[:16]+"…"+long[:14]+"a"] {
		t.Errorf("got the titles %v", titles)
	}
}

func TestCollapsingHidesNoFailure(t *testing.T) {
	edges := randomEdges(rand.New(rand.NewPCG(7, 8)), 100, 2, 400)
	for i := range edges {
		edges[i].Connections = 1000
	}
	edges[0].Tally = flow.Tally{Connections: 5, Failures: flow.Failures{Refused: 5}}
	failing := slices.DeleteFunc(Build(edges, Filter{}).Cards, func(c *Card) bool { return !c.Failing })
	if len(failing) != 1 || failing[0].Workload != "" || !Contains(failing[0].Vertex, edges[0].To) {
		t.Errorf("%d cards are failing, want the namespace of %v", len(failing), edges[0].To)
	}
}
