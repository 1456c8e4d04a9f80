package flow

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

func graphOf(t *testing.T, s *Store, window time.Duration) Graph {
	t.Helper()
	g, err := s.Graph(t.Context(), Node, window)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func traffic(r Record) *Record {
	r.Protocol, r.Source, r.Destination = "TCP", endAt("10.1.0.5:40000", 0, client), endAt("240.2.0.9:8080", 0, shop)
	return &r
}

func TestGraphCountsSharedTrafficOnce(t *testing.T) {
	east := NewStore(StoreConfig{Capacity: 1})
	west := NewStore(StoreConfig{Capacity: 1})
	counts := Counts{Packets: 2, Bytes: 100, ReplyPackets: 1, ReplyBytes: 900}
	for range 3 {
		east.Add(traffic(Record{Kind: KindConnection, Direction: Egress, Event: Opened, Service: shopService, Added: counts}))
		west.Add(traffic(Record{Kind: KindConnection, Direction: Ingress, Event: Opened, Added: counts}))
	}
	for _, q := range []Request{{Status: 200}, {Status: 404}, {Status: 503}, {Status: 200, GRPC: new(14)}} {
		q.Latency = time.Second
		east.Add(traffic(Record{Kind: KindRequest, Direction: Egress, Service: shopService, Request: &q, Added: counts}))
	}
	east.Add(traffic(Record{Kind: KindConnection, Verdict: Redirected, Direction: Egress, Event: Opened, Added: counts}))
	east.Add(traffic(Record{Kind: KindDrop, Verdict: Dropped, Direction: Egress, Service: shopService}))
	east.Add(via("shop", tcp(Updated, tcpSYN, 0)))
	west.Add(traffic(Record{Kind: KindPolicy, Verdict: Dropped, Direction: Ingress}))

	want := Tally{
		Packets: 6, Bytes: 300, ReplyPackets: 3, ReplyBytes: 2700,
		Connections: 5, Requests: 4, Errors: 2, Latency: 4 * time.Second, Drops: 2, Denials: 1,
		Failures: Failures{HTTP: 1, GRPC: 1, Dropped: 1, Denied: 1},
	}
	merged := MergeGraphs(graphOf(t, west, 0), graphOf(t, east, 0))
	if len(merged.Edges) != 1 || merged.Edges[0].Tally != want || merged.Edges[0].Service != "web/shop" {
		t.Fatalf("edges %+v, want one for web/shop with %+v", merged.Edges, want)
	}
	if again := MergeGraphs(merged, Graph{}); !reflect.DeepEqual(again, merged) {
		t.Errorf("merged again: %+v, want %+v", again, merged)
	}
	if alone := graphOf(t, west, 0).Edges; len(alone) != 1 || alone[0].Connections != 4 {
		t.Errorf("without the source's node: %+v", alone)
	}
}

func TestGraphWindows(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewStore(StoreConfig{Capacity: 1})
		for _, pause := range []time.Duration{20 * time.Minute, 5 * time.Minute, 30 * time.Second, time.Second} {
			s.Add(traffic(Record{Kind: KindConnection, Event: Opened}))
			s.Lose(InKernel, 1)
			time.Sleep(pause)
		}
		for window, want := range map[time.Duration]uint64{10 * time.Second: 1, time.Minute: 2, time.Hour: 3} {
			g := graphOf(t, s, window)
			window = min(window, MaxWindow)
			if len(g.Edges) != 1 || g.Edges[0].Connections != want || g.Lost != want || g.Window < window || g.Window > window*3/2 {
				t.Errorf("window %v: %+v, want %d connections and losses", window, g, want)
			}
		}
	})
}

func TestGraphIsBounded(t *testing.T) {
	s := NewStore(StoreConfig{Capacity: 1})
	for port := range uint16(5000) {
		r := traffic(Record{Kind: KindDrop, Verdict: Dropped})
		r.Destination.Port = port + 1
		s.Add(r)
	}
	var drops uint64
	scan := graphOf(t, s, 0)
	for _, e := range scan.Edges {
		drops += e.Drops
	}
	if len(scan.Edges) != maxPortSeries+1 || drops != 5000 {
		t.Errorf("a port scan made %d edges with %d drops", len(scan.Edges), drops)
	}
	for i := range 1000 {
		r := traffic(Record{Kind: KindConnection, Event: Opened})
		r.Source.Who = &Who{Workload: fmt.Sprint(i)}
		s.Add(r)
	}
	if g := graphOf(t, s, 0); len(g.Edges) != maxSeries || len(g.Edges)+g.Omitted != len(scan.Edges)+1000 {
		t.Errorf("%d edges, %d omitted", len(g.Edges), g.Omitted)
	}
}

func TestMergeGraphsKeepsTheBusiestEdges(t *testing.T) {
	g := Graph{Missing: []NodeState{{Node: "west/"}}}
	for i := range uint16(MaxEdges + 5) {
		g.Edges = append(g.Edges, Edge{Port: i, Egress: Tally{Connections: uint64(i) + 1}})
	}
	merged := MergeGraphs(g, Graph{Omitted: 2})
	if len(merged.Edges) != MaxEdges || merged.Omitted != 7 || merged.Edges[0].Port != 5 || len(merged.Missing) != 1 {
		t.Errorf("%d edges from port %d, %d omitted, missing %v", len(merged.Edges), merged.Edges[0].Port, merged.Omitted, merged.Missing)
	}
}
