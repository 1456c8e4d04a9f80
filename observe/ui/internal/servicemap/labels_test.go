package servicemap

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"causeway/observe/flow"
)

func labelBox(l *Link) Box {
	return Box{l.LabelX - LabelWidth, l.LabelY - LabelHeight/2, LabelWidth, LabelHeight}
}

func overlap(a, b Box) bool { return a.X < b.X+b.W && b.X < a.X+a.W && a.Y < b.Y+b.H && b.Y < a.Y+a.H }

// checkLabels returns the number of labels, which must cover no card and no other label.
func checkLabels(t *testing.T, m *Map) int {
	t.Helper()
	var taken []Box
	for _, c := range m.Cards {
		taken = append(taken, c.Box)
	}
	for _, l := range m.Links {
		if !l.Labeled {
			continue
		}
		box := labelBox(l)
		if box.X < 0 || box.Y < 0 || box.X+box.W > m.Width || box.Y+box.H > m.Height {
			t.Fatalf("the label of %v → %v at %v is outside %d×%d", l.From, l.To, box, m.Width, m.Height)
		}
		for _, other := range taken {
			if overlap(box, other) {
				t.Fatalf("the label of %v → %v at %v covers %v", l.From, l.To, box, other)
			}
		}
		taken = append(taken, box)
	}
	return len(taken) - len(m.Cards)
}

func TestCrossingLinksAreLabeledAtTheirArrowheads(t *testing.T) {
	var calls []string
	for _, from := range []string{"east/web", "west/web", "north/web"} {
		for _, to := range []string{"east/cart", "east/shop", "west/cart", "west/shop", "north/cart", "north/shop"} {
			calls = append(calls, from+">"+to)
		}
	}
	m := Build(edgesOf(strings.Join(calls, " ")), Filter{})
	if n := checkLabels(t, m); n != len(calls) {
		t.Fatalf("%d of %d links have a label", n, len(calls))
	}

	for _, l := range m.Links {
		card := positions(m)[l.To.Cluster+"/"+l.To.Workload]
		if card.X-l.LabelX > 40 || distance(l.LabelY, card.Y+card.H/2) > card.H {
			t.Errorf("the label of %v → %v at %v is far from its card at %v", l.From, l.To, labelBox(l), card)
		}
		if !strings.Contains(l.Path, fmt.Sprintf("L%d %d", l.LabelX, l.LabelY)) {
			t.Errorf("the label at %v is not on its link %s", labelBox(l), l.Path)
		}
	}
}

func TestLabelsOfRandomGraphsDoNotCollide(t *testing.T) {
	r := rand.New(rand.NewPCG(9, 10))
	labels := 0
	for workloads := 1; workloads < 120; workloads++ {
		edges := randomEdges(r, workloads, 3, 1+r.IntN(4*workloads))
		for i := range edges {
			edges[i].Drops = r.Uint64N(2)
		}
		labels += checkLabels(t, Build(edges, Filter{Expanded: []string{"ns1"}}))
	}
	if labels < 1000 {
		t.Errorf("only %d labels were placed", labels)
	}
}

func TestLabelsStayBesideTheirCards(t *testing.T) {
	// Each namespace calls itself in another cluster, and its neighbors in both directions.
	var edges []flow.Edge
	vertex := func(cluster string, namespace, workload int) flow.Vertex {
		return flow.Vertex{Cluster: cluster, Namespace: fmt.Sprint("ns", namespace), Workload: fmt.Sprint("w", workload)}
	}
	for namespace := range 4 {
		for workload := range 10 {
			from := vertex("east", namespace, workload)
			for _, to := range []flow.Vertex{vertex("west", namespace, workload), vertex("east", (namespace+1)%4, workload)} {
				edges = append(edges, flow.Edge{From: from, To: to, Connections: 1})
			}
		}
	}
	m := Build(edges, Filter{})
	if n := checkLabels(t, m); n != 8 || m.Collapsed == 0 {
		t.Fatalf("got %d labels on a map that groups %d workloads", n, m.Collapsed)
	}

	for _, l := range m.Links {
		label := labelBox(l)
		away := func(c *Card) int {
			return max(c.X-label.X-label.W, label.X-c.X-c.W) + distance(l.LabelY, c.Y+c.H/2)
		}
		if nearest := slices.MinFunc(m.Cards, func(a, b *Card) int { return away(a) - away(b) }); nearest.Vertex != l.To {
			t.Errorf("the label of %v → %v is beside %v", l.From, l.To, nearest.Vertex)
		}
	}
}
