package fanout

import (
	"context"
	"encoding/json"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/flow"
)

// scripted returns a node of east whose peer, west, responds with the items.
func scripted(t *testing.T, script func(east, west *cluster) []any) *node {
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	e1 := east.addNode("e1")
	items := script(east, west)
	west.addNode("w1", func(_ *Config, p *peering.Config) {
		p.AnswerFlows = func(ctx context.Context, _ string, _ []byte, send func([]byte) error) error {
			for _, item := range items {
				switch item := item.(type) {
				case nil:
					<-ctx.Done()
				case string:
					_ = send([]byte(item))
				default:
					data, _ := json.Marshal(item)
					_ = send(data)
				}
			}
			return nil
		}
	})
	connect(east, west)
	return e1
}

func sent(from, to flow.End, change func(*flow.Record)) flow.Item {
	r := opened(from, to, flow.Egress)
	r.Node = "west/w1"
	change(r)
	return flow.Item{Record: r}
}

func TestPeerRecordsAreValidated(t *testing.T) {
	t.Parallel()
	got := scripted(t, func(east, west *cluster) []any {
		a := east.pod("a", 1)
		b := west.pod("b", 2)
		north := flow.End{Identity: identity.Compose(3, 300), Who: &flow.Who{Cluster: "north"}}
		stolen := b
		stolen.IP = a.IP
		stolen.Who = &flow.Who{Cluster: "west", Workload: "\x1b[2J\u202e" + strings.Repeat("x", 5000)}
		same := func(*flow.Record) {}
		return []any{
			sent(a, a, same), sent(b, north, same), sent(north, a, same), `{"record":{}}`,
			sent(a, b, func(r *flow.Record) { r.Time = r.Time.Add(time.Hour) }),
			sent(a, b, func(r *flow.Record) { r.Kind = flow.KindRequest }),
			sent(a, b, func(r *flow.Record) { r.Node = "west/\x1b" }),
			sent(a, b, func(r *flow.Record) { r.Source.Identity = identity.Compose(3, 300) }),
			sent(a, stolen, func(r *flow.Record) {
				r.Node = "east/e1"
				r.Total.Bytes = math.MaxUint64
			}),
			`{"nodes":[{"node":"east/e1","error":"down\u001b"}]}`, `{"future":1}`, `null`,
		}
	}).query(flow.Query{})
	var rejected uint64
	for _, l := range got.lost {
		rejected += l.Count
	}
	if len(got.records) != 1 || rejected != 8 {
		t.Fatalf("got %s and %v, want one record and 8 rejected", got, got.lost)
	}
	r := got.records[0]
	if r.Node != "west/e1" || r.Direction != flow.Ingress || r.Destination.IP != (netip.Addr{}) ||
		r.Total.Bytes != maxCount ||
		len(r.Destination.Workload) > maxName || !strings.HasPrefix(r.Destination.Workload, `\x1b[2J\u202ex`) {
		t.Errorf("the record became %s", encoded(t, r))
	}
	if got.nodes["east/e1"].Error != "" || got.nodes["west/e1"].Error != `down\x1b` {
		t.Errorf("the nodes are %v", got.nodes)
	}
}

func TestPeerItemsCanBePassedOn(t *testing.T) {
	t.Parallel()
	const odd = `"2025-01-01T00:00:00+24:00"`
	got := scripted(t, func(east, west *cluster) []any {
		item, _ := json.Marshal(sent(east.pod("a", 1), west.pod("b", 2), func(r *flow.Record) {
			r.Time = time.Time{}
			r.Policies = []flow.Policy{{Cluster: "east", Name: "deny"}}
		}))
		return []any{
			strings.Replace(string(item), `"0001-01-01T00:00:00Z"`, odd, 1),
			`{"nodes":[{"node":"west/w1","started":` + odd + `,"complete":` + odd + `}]}`,
		}
	}).query(flow.Query{})
	if _, err := json.Marshal([]any{got.records, got.nodes}); err != nil || len(got.records) != 1 ||
		got.records[0].Policies[0].Cluster != "west" {
		t.Errorf("got %+v from %v: %v", got.records, got.nodes, err)
	}
}

func TestMalformedResponsesFailOnlyThatPeer(t *testing.T) {
	t.Parallel()
	for want, item := range map[string]string{
		"invalid response":        `{"record":`,
		"the limit is":            `"` + strings.Repeat("x", peering.MaxFlowItem) + `"`,
		"more than was requested": `{"record":{}}`,
	} {
		got := scripted(t, func(_, _ *cluster) []any { return []any{item, item} }).query(flow.Query{Last: 1})
		if !strings.Contains(got.nodes["west/"].Error, want) || got.nodes["east/e1"].Node == "" {
			t.Errorf("got %v, want %q", got.nodes, want)
		}
	}
}

func TestPeerThatNeverFinishes(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	t.Parallel()
	got := scripted(t, func(_, _ *cluster) []any { return []any{nil} }).query(flow.Query{})
	if got.nodes["west/"].Error != errStalled.Error() {
		t.Errorf("got %v", got.nodes)
	}
}

func TestPeerEdgesAreValidated(t *testing.T) {
	t.Parallel()
	edge := func(from, to string) message {
		key := flow.EdgeKey{
			From: flow.Vertex{Cluster: from, Workload: "a\n"}, To: flow.Vertex{Cluster: to, Workload: "b"},
		}
		return message{Edge: &flow.Edge{
			EdgeKey: key, Egress: flow.Tally{Connections: 9}, Ingress: flow.Tally{Connections: 2},
		}}
	}
	g, err := scripted(t, func(_, _ *cluster) []any {
		return []any{
			edge("east", "east"), edge("west", "north"), edge("east", "west"), message{Window: time.Hour, Omitted: -1},
		}
	}).Graph(t.Context(), flow.Mesh, time.Minute)
	if err != nil || len(g.Edges) != 1 || g.Edges[0].Connections != 2 || g.Edges[0].From.Workload != `a\n` ||
		g.Window >= time.Hour || g.Omitted != 0 {
		t.Errorf("got %+v, %v", g, err)
	}
}
