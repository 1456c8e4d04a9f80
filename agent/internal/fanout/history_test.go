package fanout

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/agent/internal/history"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/internal/scope"
	"causeway/observe/api"
)

func remembering(events ...api.Event) func(*Config, *peering.Config) {
	return func(cfg *Config, _ *peering.Config) {
		cfg.Store = nil // The history does not need flows.
		cfg.History = func(time.Duration) history.NodeEvents {
			return history.NodeEvents{Node: cfg.Self.Node, Events: slices.Clone(events), Complete: time.Now()}
		}
	}
}

func (n *node) story(q api.HistoryQuery) string {
	h, err := n.History(n.cluster.t.Context(), q)
	must(n.cluster.t, err)
	var lines []string
	for _, e := range h.Events {
		lines = append(lines, e.Cluster+": "+e.Message)
	}
	for _, m := range h.Missing {
		lines = append(lines, "missing "+m.Node)
	}
	return strings.Join(lines, "\n")
}

func TestHistoryRespectsScopesAndIsolation(t *testing.T) {
	t.Parallel()
	at := time.Now().Add(-time.Minute)
	failover := func(service string) api.Event {
		return api.Event{
			At: at, Kind: api.EventFailover, Cluster: "west", Service: service, To: []string{"east"},
			Lost: []api.LostCluster{{Cluster: "north", Why: api.LostUnreachable}},
		}
	}
	events := []api.Event{
		{At: at, Kind: api.EventPeerLost, Cluster: "west", Peer: "north"}, failover("secret/db"), failover("shop/cart"),
		{At: at, Kind: api.EventCertificateExpired, Cluster: "west", Certificate: "the certificate in Secret/shop/tls"},
	}

	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	exports := func(cfg *Config, _ *peering.Config) {
		cfg.Exports = func(peer string) scope.Namespaces {
			peers := west.listPeers()
			return peers[slices.IndexFunc(peers, func(p records.Peer) bool { return p.Name() == peer })].Scope.Export
		}
	}
	e1 := east.addNode("e1")
	west.addNode("w1", remembering(events...), exports)
	west.addNode("w2", remembering(events...), exports)
	connect(east, west)
	connect(west, newCluster(t, "north", 3, "10.3.0.0/16"))

	want := func(when string, q api.HistoryQuery, lines ...string) {
		t.Helper()
		if got := e1.story(q); got != strings.Join(lines, "\n") {
			t.Errorf("%s, the history is\n%s\nwant\n%s", when, got, strings.Join(lines, "\n"))
		}
	}
	want("for one Service", api.HistoryQuery{Service: "shop/cart"},
		"west: north is unreachable", "west: shop/cart failed over to east: north is unreachable")

	west.changePeer("north", func(p *records.Peer) { p.Isolated = true })
	want("with an isolated third cluster", api.HistoryQuery{},
		"west: secret/db failed over to east: another cluster is unreachable",
		"west: shop/cart failed over to east: another cluster is unreachable")

	limited, err := scope.Only("shop")
	must(t, err)
	west.changePeer("north", func(p *records.Peer) { p.Isolated = false })
	west.changePeer("east", func(p *records.Peer) { p.Scope.Export = limited })
	want("with a scope", api.HistoryQuery{}, "west: shop/cart failed over to east: another cluster is unreachable")
}

func TestHistoryHasEveryProxyAndNamesWhatIsMissing(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	e1 := east.addNode("e1")
	for _, name := range []string{"e2", "e3", "e4", "e5"} {
		east.addNode(name)
	}
	east.addNode("e6", remembering(api.Event{
		At: time.Now(), Kind: api.EventFailover, Cluster: "east", Service: "shop/cart", To: []string{"west"}, ByProxy: true,
	}))
	dead := west.addNode("w1")
	connect(east, west)
	dead.stop()

	if got, want := e1.story(api.HistoryQuery{}), "east: shop/cart failed over to west\nmissing west/"; got != want {
		t.Errorf("the history is %q, want %q", got, want)
	}
}

func TestPeerSpeaksOnlyForItself(t *testing.T) {
	t.Parallel()
	sent := func(change func(*api.Event)) message {
		e := api.Event{At: time.Now(), Kind: api.EventNodeLost, Cluster: "east", Node: "node1", Message: "forged"}
		change(&e)
		return message{Change: &e}
	}
	e1 := scripted(t, func(_, _ *cluster) []any {
		return []any{
			sent(func(*api.Event) {}),
			sent(func(e *api.Event) { e.Node = "\x1b[2J" }),
			sent(func(e *api.Event) { e.At = time.Now().Add(time.Hour) }),
			sent(func(e *api.Event) { e.To = slices.Repeat([]string{"a"}, 1000) }),
		}
	})

	if got, want := e1.story(api.HistoryQuery{}), "west: west/node1 is down"; got != want {
		t.Errorf("the history is %q, want %q", got, want)
	}
}

func TestPeerCannotMakeTheHistoryUnencodable(t *testing.T) {
	t.Parallel()
	e1 := scripted(t, func(_, _ *cluster) []any {
		return []any{fmt.Sprintf(`{"change":{"at":%q,"kind":"node-lost","node":"node1","expires":"2027-01-01T00:00:00+24:00"}}`,
			time.Now().Format(time.RFC3339))}
	})

	h, err := e1.History(t.Context(), api.HistoryQuery{})
	must(t, err)
	_, err = json.Marshal(h)
	must(t, err)
}
