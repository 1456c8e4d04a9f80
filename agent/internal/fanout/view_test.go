package fanout

import (
	"encoding/json"
	"hash/maphash"
	"net/netip"
	"strings"
	"testing"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/observe/flow"
)

func encoded(t *testing.T, v any) string {
	data, err := json.Marshal(v)
	must(t, err)
	return string(data)
}

func TestPeerSeesOnlyItsOwnTraffic(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	north := newCluster(t, "north", 3, "10.3.0.0/16")
	e1 := east.addNode("e1")
	w1 := west.addNode("w1")
	w2 := west.addNode("w2")
	connect(east, west)
	client := east.pod("client", 1)
	server := west.pod("server", 2)
	secret := north.pod("secret", 3)
	spoofed := secret
	spoofed.IP = client.IP
	spoofed.Who = &flow.Who{Cluster: "east", Workload: "unknown"}
	visitor := flow.End{
		IP: netip.MustParseAddr("192.0.2.7"), Identity: identity.World,
		Who: &flow.Who{Workload: "world", Names: []string{"secret.example"}},
	}
	for _, n := range []*node{w1, w2} {
		denied := opened(client, server, flow.Ingress)
		denied.Kind = flow.KindPolicy
		denied.Event = ""
		denied.Verdict = flow.Dropped
		denied.Policies = []flow.Policy{{Kind: "NetworkPolicy", Name: "deny"}}
		request := opened(visitor, client, flow.Ingress)
		request.Kind = flow.KindRequest
		request.Request = &flow.Request{
			Method: "GET", Status: 200, Host: "secret", Path: "/secret", TraceID: "secret", Route: "secret",
		}
		lookup := opened(server, client, flow.Egress)
		lookup.Kind = flow.KindDNS
		lookup.DNS = &flow.DNS{Query: "secret"}
		n.store.Add(denied, request, lookup, opened(server, secret, flow.Egress),
			opened(server, west.pod("secret", 4), flow.Egress),
			opened(server, visitor, flow.Egress), opened(client, secret, flow.Ingress),
			opened(spoofed, server, flow.Ingress))
	}
	const visible = "west/w1:client>server west/w1:world>client west/w2:client>server west/w2:world>client"
	got := e1.query(flow.Query{})
	if got.String() != visible || len(got.lost) > 0 || got.records[0].Policies[0].Name != "deny" ||
		got.records[1].Request.Status != 200 {
		t.Fatalf("got %s and %v, want %s", got, got.lost, visible)
	}
	if got := e1.query(flow.Query{Last: 1}).String(); got != "west/w2:world>client" {
		t.Errorf("hidden records count for Last: got %q", got)
	}
	// This is read below the reader's validation, which would hide a leak.
	raw := func(request string) (all string, err error) {
		err = e1.service.AskPeerFlows(t.Context(), east.listPeers()[0], []byte(request),
			func(item []byte) error { all += string(item); return nil })
		return all, err
	}
	for _, request := range []string{`{"operation":"observe"}`, `{"operation":"graph"}`, `{"operation":"nodes"}`} {
		all, err := raw(request)
		if err != nil || all == "" {
			t.Fatalf("%s: %q, %v", request, all, err)
		}
		for _, hidden := range []string{
			"secret", "north", "192.0.2.7", `"seen"`, `"buffered"`, `"rate"`, `"sequence":1,`,
		} {
			if strings.Contains(all, hidden) {
				t.Errorf("%s reveals %s: %s", request, hidden, all)
			}
		}
	}
	for _, probe := range []flow.Filter{
		{Paths: []string{"secret"}}, {TraceIDs: []string{"secret"}}, {Queries: []string{"secret"}}, {Source: flow.EndFilter{IPs: []string{"192.0.2.0/24"}}},
		{Source: flow.EndFilter{Names: []string{"secret.*"}}}, {Destination: flow.EndFilter{Clusters: []string{"north"}}},
	} {
		req := request{Operation: observe, Query: flow.Query{Include: []flow.Filter{probe}}}
		if all, err := raw(encoded(t, req)); err != nil || strings.Contains(all, `"record"`) {
			t.Errorf("the filter %+v matches hidden data: %s, %v", probe, all, err)
		}
	}
	for request, want := range map[string]string{
		`{"operation":"observe","for":{"name":"north","id":3}}`:                            "only as itself",
		`{"operation":"observe","node":"w1"}`:                                              "only as itself",
		`{"operation":"observe","query":{"include":[{"colors":["red"]}]}}`:                 "unknown field",
		`{"operation":"observe","aliases":[{"real":"10.2.0.0/16","local":"fd00::/64"}]}`:   "malformed",
		`{"operation":"observe","query":{"include":[{"verdicts":["maybe"]}]}}`:             "want one of",
		`{"operation":"observe","aliases":[{"real":"10.2.0.0/16","local":"10.0.0.1/32"}]}`: "malformed",
		`{"operation":"delete"}`: "does not support",
	} {
		if all, err := raw(request); all != "" || err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %q, %v, want an error with %q", request, all, err, want)
		}
	}
}

func TestOnlyAgentsAndPeersAreServed(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	e1 := east.addNode("e1")
	_ = west.addNode("w1")
	connect(east, west)
	foreign := east.credentials("peering.west.causeway") // the agents' name, from the wrong CA
	forged := west.credentials("forged")
	forged.Cert = foreign.Cert
	forged.Key = foreign.Key
	for _, p := range []records.Peer{
		west.credentials(pki.UserXDS), west.credentials(pki.PeerUser("east")),
		west.credentials("peering.east.causeway"), forged,
	} {
		for _, request := range []string{`{"operation":"nodes"}`, `{"operation":"nodes","node":"w1"}`} {
			err := e1.service.AskPeerFlows(t.Context(), p, []byte(request), func(item []byte) error {
				t.Errorf("%s got %s", p.User, item)
				return nil
			})
			if err == nil {
				t.Errorf("%s was served", p.User)
			}
		}
	}
}

func TestSharedRequests(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	e1 := east.addNode("e1")
	w1 := west.addNode("w1", func(c *Config, _ *peering.Config) { c.ShareRequests = true })
	connect(east, west)
	for _, to := range []flow.End{east.pod("shared", 1), west.pod("private", 1)} {
		r := opened(west.pod("client", 2), to, flow.Egress)
		r.Kind = flow.KindRequest
		r.Request = &flow.Request{Path: "/cart"}
		w1.store.Add(r)
	}
	byPath := flow.Query{Include: []flow.Filter{{Paths: []string{"^/cart$"}}}}
	if got := e1.query(byPath).String(); got != "west/w1:client>shared" {
		t.Errorf("got %q", got)
	}
}

func TestDetailIsSharedOnlyWithRequests(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	r := opened(west.pod("client", 2), east.pod("server", 1), flow.Egress)
	r.Detail = "Secret shop/origin has expired"
	for shared, want := range map[bool]string{true: r.Detail, false: ""} {
		v := view{peer: reader{"east", 1}, self: reader{"west", 2}, shareRequests: shared, seed: maphash.MakeSeed()}
		v.exposure = func() exposure { return exposure{} }
		if got := v.record(r).Detail; got != want {
			t.Errorf("with shareRequests %v: got %q, want %q", shared, got, want)
		}
	}
}

func TestOverlappingCIDRs(t *testing.T) {
	t.Parallel()
	for real, alias := range map[string][2]string{
		"10.244.0.0/16": {"100.64.0.0/16", "100.99.0.0/16"}, "fd00::/56": {"fd01::/56", "fd02::/56"},
	} {
		east := newCluster(t, "east", 1, real)
		west := newCluster(t, "west", 2, real)
		e1 := east.addNode("e1")
		w1 := west.addNode("w1")
		connect(east, west)
		aliases := func(i int) identity.Aliases {
			return identity.Aliases{{Real: netip.MustParsePrefix(real), Local: netip.MustParsePrefix(alias[i])}}
		}
		east.changePeer("west", func(p *records.Peer) { p.Aliases = aliases(0) })
		client := east.pod("client", 7)
		server := west.pod("server", 7)
		inEast := localized(server, "west", aliases(0))
		inWest := localized(client, "east", aliases(1))
		e1.store.Add(opened(client, inEast, flow.Egress))
		w1.store.Add(opened(inWest, server, flow.Ingress), opened(inWest, west.pod("other", 8), flow.Ingress))

		got := e1.query(flow.Query{
			Last: 2, Include: []flow.Filter{{Destination: flow.EndFilter{IPs: []string{inEast.IP.String()}}}},
		})
		if got.String() != "east/e1:client>server west/w1:client>server" {
			t.Fatalf("%s: got %s", real, got)
		}
		if r := got.records[1]; r.Source.IP != client.IP || r.Source.Real.IsValid() || r.Destination.IP != inEast.IP ||
			r.Destination.Real != server.IP {
			t.Errorf("%s: west's record is %s", real, encoded(t, r))
		}
		if joined := flow.Join(got.records, nil, got.records[1].Time); len(joined) != 1 {
			t.Errorf("%s: joined into %d connections", real, len(joined))
		}
	}
}
