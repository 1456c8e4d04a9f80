package fanout

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/observe/flow"
)

func TestScopes(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	e1 := east.addNode("e1")
	e2 := east.addNode("e2")
	_ = west.addNode("w1")
	w2 := west.addNode("w2")
	connect(east, west)
	a := east.pod("a", 1)
	b := east.pod("b", 2)
	c := west.pod("c", 3)
	e2.store.Add(opened(b, c, flow.Egress))
	w2.store.Add(opened(b, c, flow.Ingress))
	e1.store.Add(opened(a, b, flow.Egress))
	for scope, want := range map[flow.Scope]struct {
		records      string
		nodes, edges int
	}{
		flow.Node:    {"east/e1:a>b", 1, 1},
		flow.Cluster: {"east/e2:b>c east/e1:a>b", 2, 2},
		flow.Mesh:    {"east/e2:b>c west/w2:b>c east/e1:a>b", 4, 2},
	} {
		if got := e1.query(flow.Query{Scope: scope}); got.String() != want.records || len(got.nodes) != want.nodes {
			t.Errorf("%s: got %s from %v, want %+v", scope, got, got.nodes, want)
		}
		if nodes, err := e1.Nodes(t.Context(), scope); err != nil || len(nodes) != want.nodes {
			t.Errorf("%s: nodes %v, %v", scope, nodes, err)
		}
		g, err := e1.Graph(t.Context(), scope, 0)
		if err != nil || len(g.Edges) != want.edges || len(g.Missing) > 0 || g.Edges[want.edges-1].Connections != 1 {
			t.Errorf("%s: graph %+v, %v", scope, g, err)
		}
	}
	if got := e1.query(flow.Query{Last: 2}).String(); got != "west/w2:b>c east/e1:a>b" {
		t.Errorf("the last two are %s", got)
	}
}

func TestMissingNodesAreNamed(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	north := newCluster(t, "north", 3, "10.3.0.0/16")
	south := newCluster(t, "south", 4, "10.4.0.0/16")
	e1 := east.addNode("e1")
	hung := east.addNode("hung")
	east.addNode("off", func(c *Config, _ *peering.Config) { c.Store = nil })
	entry := west.addNode("w1")
	west.addNode("w2")
	north.addNode("n1", func(_ *Config, p *peering.Config) { p.AnswerFlows = nil })
	dead := south.addNode("s1")
	for _, peer := range []*cluster{west, north, south} {
		connect(east, peer)
	}
	e1.query(flow.Query{}) // opens the connections that are about to break
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer silent.Close()
	hung.setEndpoint(silent.Addr())
	entry.stop()
	dead.stop()
	e1.store.Add(opened(east.pod("a", 1), east.pod("b", 2), flow.Egress))

	got := e1.query(flow.Query{})
	g, err := e1.Graph(t.Context(), flow.Mesh, 0)
	must(t, err)
	want := map[string]string{
		"east/hung": "not responding", "east/off": "turned off", "west/w1": "not responding",
		"north/": "flows are not served", "south/": "not responding",
	}
	for name, reason := range want {
		if !strings.Contains(got.nodes[name].Error, reason) {
			t.Errorf("%s: %+v, want %q", name, got.nodes[name], reason)
		}
	}
	if s, ok := got.nodes["west/w2"]; !ok || s.Error != "" || len(got.records) != 1 || len(g.Missing) != len(want) ||
		len(g.Edges) != 1 {
		t.Errorf("got %s from %v, and the graph %+v", got, got.nodes, g)
	}
}

func TestUnreachablePeerIsNotAsked(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	e1 := east.addNode("e1", func(c *Config, _ *peering.Config) { c.Unreachable = func(string) bool { return true } })
	west.addNode("w1")
	connect(east, west)
	if nodes := e1.query(flow.Query{}).nodes; !strings.Contains(nodes["west/"].Error, "unreachable") {
		t.Errorf("got %v", nodes)
	}
}

func TestFollowAcrossFailures(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	e1 := east.addNode("e1")
	w1 := west.addNode("w1")
	connect(east, west)
	a := east.pod("a", 1)
	for _, name := range []string{"old", "last"} {
		w1.store.Add(opened(a, west.pod(name, 1), flow.Ingress))
	}
	f := e1.following(flow.Query{Last: 1})
	f.untilRecords(1)

	w1.stop()
	f.untilState("west/", "not responding")
	w1.store.Add(opened(a, west.pod("meanwhile", 1), flow.Ingress))
	w1.start()
	connect(east, west)
	f.untilRecords(2)

	west.addNode("w2").store.Add(opened(a, west.pod("joined", 1), flow.Ingress))
	f.untilRecords(3)
	if got, want := f.String(), "west/w1:a>last west/w1:a>meanwhile west/w2:a>joined"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestDisconnectEndsStreams(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	e1 := east.addNode("e1")
	_ = west.addNode("w1")
	connect(east, west)
	f := e1.following(flow.Query{})
	f.untilState("west/w1", "")
	west.changePeer("east", func(p *records.Peer) { *p = records.Peer{} })
	f.until("west to end the stream", func() bool { return f.nodes["west/"].Error != "" })
	if got := e1.query(flow.Query{}).nodes["west/"]; !strings.Contains(got.Error, "not connected") {
		t.Errorf("a new query got %+v", got)
	}
	east.changePeer("west", func(p *records.Peer) { *p = records.Peer{} })
	f.untilState("west/", "disconnected")
}

func TestSlowReaderIsToldWhatItLost(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	e1 := east.addNode("e1")
	e2 := east.addNode("e2")
	slow := e1.following(flow.Query{})
	slow.untilState("east/e2", "")
	const total = 10_000
	a := east.pod("a", 1)
	b := east.pod("b", 2)
	batch := make([]*flow.Record, total)
	for i := range batch {
		batch[i] = opened(a, b, flow.Egress)
	}
	e2.store.Add(batch...)
	// This query shares the stalled stream's connection.
	if got := e1.query(flow.Query{Last: 1}); len(got.records) != 1 || got.records[0].Sequence != total {
		t.Errorf("another reader got %s from %v", got, got.nodes)
	}
	slow.until("each record to be delivered or counted", func() bool {
		n := uint64(len(slow.records))
		for _, l := range slow.lost {
			n += l.Count
		}
		return n == total && len(slow.lost) > 0
	})
}

func TestPeerStreamsAreBounded(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	north := newCluster(t, "north", 3, "10.3.0.0/16")
	e1 := east.addNode("e1")
	w1 := west.addNode("w1")
	n1 := north.addNode("n1")
	connect(east, west)
	connect(north, west)
	for range maxPeerRequests {
		e1.following(flow.Query{}).untilState("west/w1", "")
	}
	if got := e1.query(flow.Query{}).nodes["west/"]; !strings.Contains(got.Error, "too many") {
		t.Errorf("a query beyond the limit got %+v", got)
	}
	for _, other := range []*node{n1, w1} {
		if got, ok := other.query(flow.Query{}).nodes["west/w1"]; !ok || got.Error != "" {
			t.Errorf("%s got %+v", other.name, got)
		}
	}
}

// The peering API allows 16 connections from one address.
func TestFlowConnectionsLeaveRoomForThePeeringAPI(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	target := east.addNode("target")
	for i := range 20 {
		request := []byte(`{"operation":"nodes","node":"target"}`)
		must(t, east.addNode(fmt.Sprint("n", i)).service.AskNodeFlows(t.Context(), target.endpoint.String(), request,
			func([]byte) error { return nil }))
	}
	stranger := east.credentials("stranger")
	stranger.Endpoints = stranger.Endpoints[:1]
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if _, err := target.service.AskPolicy(ctx, stranger, nil); err == nil ||
		!strings.Contains(err.Error(), "no longer connected") {
		t.Errorf("the peering API responded with %v, want its rejection of the certificate", err)
	}
}
