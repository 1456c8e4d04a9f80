package fanout

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering"
	"causeway/internal/scope"
	"causeway/lb"
	"causeway/observe/flow"
)

func dialed(from, to flow.End, service string) *flow.Record {
	r := opened(from, to, flow.Egress)
	r.Service = &flow.Service{Name: lb.ParseName(service)}
	return r
}

// seriesOf returns a Service's graph, and its series as FROM>TO:CONNECTIONS.
func seriesOf(t *testing.T, n *node, service string) (flow.Graph, string) {
	t.Helper()
	g, err := n.ServiceGraph(t.Context(), flow.Mesh, service)
	must(t, err)

	var all []string
	for _, s := range g.Series {
		var sum flow.Point
		for _, p := range s.Points {
			sum.Add(p)
		}
		all = append(all, fmt.Sprintf("%s>%s:%d", s.From, s.To, sum.Connections))
	}
	return g, strings.Join(all, " ")
}

func TestSeriesHaveWhatAPeerShares(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	exported, err := scope.Only("default")
	must(t, err)
	limit := func(cfg *Config, _ *peering.Config) {
		cfg.Exports = func(string) scope.Namespaces { return exported }
	}
	e1 := east.addNode("e1")
	e2 := east.addNode("e2")
	w1 := west.addNode("w1", limit)
	w2 := west.addNode("w2", limit)
	connect(east, west)

	a := east.pod("a", 1)
	b := west.pod("b", 2)
	hidden := west.pod("c", 3)
	hidden.Namespace = "secret"
	e1.store.Add(dialed(a, b, "default/shop"), dialed(a, b, "default/other"))
	e2.store.Add(dialed(a, b, "default/shop"), dialed(a, a, "default/shop"))
	for _, n := range []*node{w1, w2} {
		n.store.Add(dialed(b, a, "default/shop"), dialed(b, b, "default/shop"), dialed(hidden, a, "default/shop"),
			dialed(b, a, "secret/db"))
	}

	g, got := seriesOf(t, e1, "default/shop")
	if want := "east>east:1 east>west:2 west>east:2"; got != want || len(g.Restarted) != 4 || len(g.Missing) != 0 {
		t.Errorf("got %s, want %s; restarted %v, missing %v", got, want, g.Restarted, g.Missing)
	}
	if _, got := seriesOf(t, e1, "secret/db"); got != "" {
		t.Errorf("a Service outside the scope has %s", got)
	}
}

func TestPeerSeriesAreValidated(t *testing.T) {
	t.Parallel()
	now := time.Now().Truncate(flow.SeriesStep).Unix()
	series := func(from, to string, starts ...int64) any {
		s := &flow.Series{From: from, To: to}
		for _, start := range starts {
			s.Points = append(s.Points, flow.Point{Start: start, Connections: 1})
		}
		return message{Series: s}
	}
	for name, c := range map[string]struct {
		items   []any
		want    string
		missing int
	}{
		"implausible times":    {[]any{series("west", "east", now, now+1, now+3600, 0)}, "west>east:1", 0},
		"this cluster's":       {[]any{series("east", "east", now)}, "", 0},
		"a third cluster's":    {[]any{series("west", "north", now)}, "", 0},
		"too many points":      {[]any{series("west", "east", make([]int64, maxPoints+1)...)}, "", 1},
		"more than one series": {[]any{series("west", "east", now), series("west", "east", now)}, "west>east:1", 1},
	} {
		g, got := seriesOf(t, scripted(t, func(_, _ *cluster) []any { return c.items }), "default/shop")
		if got != c.want || len(g.Missing) != c.missing {
			t.Errorf("%s: got %q, missing %v", name, got, g.Missing)
		}
	}
}
