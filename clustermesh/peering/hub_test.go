package peering

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/tunnel/transit"
)

func (s *site) record(peer string) records.Peer {
	entry, _ := s.memory.Get(context.Background(), records.PeerKey(peer))
	p, _ := records.DecodePeer(entry.Key, entry.Value)
	return p
}

// streamThrough works if the records and guests of the three clusters would make
// their transit nodes relay it.
func (n *internet) streamThrough(ctx context.Context, from *site, hub, name, service string) (net.Conn, error) {
	n.mu.Lock()
	via := n.sites[hub]
	to := n.sites[name]
	self := from.Self.Cluster
	n.mu.Unlock()
	for _, spoke := range []string{self, name} {
		if p := via.record(spoke); !p.Relays(false) {
			return nil, fmt.Errorf("the hub does not relay for %s", spoke)
		}
	}
	offered := slices.ContainsFunc(to.node.TransitGuests(), func(g tokens.Guest) bool { return g.Hub == hub })
	if p := to.record(self); p.Hub() != hub && (service != peerclient.ServiceAPI || !offered) {
		return nil, transit.ErrNoOffer
	}
	addresses := map[string]string{peerclient.ServiceAPI: to.endpoint, peerclient.ServiceStore: to.store}
	return dialLoopback(ctx, addresses[service])
}

// newStar connects west and north, which only dial out, with east.
func newStar(t *testing.T, o ConnectOptions) (n *internet, east, west, north *site) {
	n = newInternet(t)
	east, west, north = n.add("east", 1, exposed, encrypting), n.add("west", 2, encrypting),
		n.add("north", 3, encrypting)
	for _, s := range []*site{west, north} {
		_, err := s.connect(east.token(tokens.Options{}), o)
		must(t, err)
	}
	return n, east, west, north
}

func (s *site) allow(peers ...string) {
	for _, peer := range peers {
		must(s.t, s.SetRelay(s.t.Context(), peer, true))
	}
}

// tokenVia returns a token once the transit nodes would admit its bearer.
func (s *site) tokenVia(hub string) string {
	token := s.token(tokens.Options{Via: hub})
	testenv.Eventually(s.t, "the guest is known", func() bool {
		return slices.ContainsFunc(s.node.TransitGuests(), func(g tokens.Guest) bool { return g.Hub == hub })
	})
	return token
}

func TestConnectThroughHub(t *testing.T) {
	_, east, west, north := newStar(t, ConnectOptions{Isolated: true})
	via := ConnectOptions{Via: "east"}
	for hub, want := range map[string]string{
		"south": "not connected with the hub south", "north": "north is this cluster", "East!": "hub: ",
	} {
		_, err := north.CreateToken(t.Context(), tokens.Options{Via: hub})
		wantError(t, err, want)
	}
	_, err := west.connect(north.token(tokens.Options{}), via)
	wantError(t, err, "north has not agreed", "token create --via east")

	token := north.tokenVia("east")
	for want, o := range map[string]ConnectOptions{
		"pass --via east":         {},
		"to agree":                {Via: "south"},
		"cannot be forced":        {Via: "east", Path: records.ChooseTransitTCP},
		"does not relay for west": via,
	} {
		_, err := west.connect(token, o)
		wantError(t, err, want)
	}
	wantError(t, east.SetRelay(t.Context(), "south", true), "not a connected peer")
	east.allow("west", "north")

	events, err := west.connect(token, via)
	must(t, err)
	if text := events.String(); !strings.Contains(text, "path: transit through the hub east") ||
		strings.Contains(text, "can still introduce") {
		t.Errorf("connect said:\n%s", text)
	}
	wantPath(t, west, north, records.ChooseTransit)
	for _, p := range []records.Peer{west.peer("north"), north.peer("west")} {
		if p.Hub() != "east" || !p.Isolated {
			t.Errorf("the record of %s has the hub %q, and isolated %v", p.Name(), p.Hub(), p.Isolated)
		}
	}
	wantError(t, west.SetPath(t.Context(), "north", PathOptions{Path: records.ChooseTransitTCP}, func(Event) {}),
		"through a hub")
	for from, to := range map[*site]string{west: "east", east: "west"} {
		err := from.SetPath(t.Context(), to, PathOptions{Path: records.ChooseDirect, AllowNodeAddressChange: true},
			func(Event) {})
		wantError(t, err, "cluster west reaches north through the hub east")
	}
	wantError(t, west.SetRelay(t.Context(), "north", true), "only one hub")
	_, err = west.CreateToken(t.Context(), tokens.Options{Via: "north"})
	wantError(t, err, "only one hub")

	must(t, east.SetRelay(t.Context(), "north", false))
	_, err = west.Ask(t.Context(), west.peer("north"))
	wantError(t, err, "does not relay for north")
	if p := east.peer("north"); p.Relays(true) {
		t.Error("the setting transit.hub overrides a denial")
	}
}

// The hub answers in the issuer's place, with a cluster of the same name.
func TestHubCannotAnswerForTheIssuer(t *testing.T) {
	n, east, west, north := newStar(t, ConnectOptions{Isolated: true})
	east.allow("west", "north")
	token := north.tokenVia("east")
	other := newCluster(t, "north", 3)
	west.network.DialTransit = func(ctx context.Context, _, _, _ string) (net.Conn, error) {
		return dialLoopback(ctx, other.endpoint)
	}
	_, err := west.connect(token, ConnectOptions{Via: "east"})
	wantError(t, err, "did not relay a connection to the cluster that issued the token")

	west.network.DialTransit = func(ctx context.Context, hub, _, name string) (net.Conn, error) {
		return n.streamThrough(ctx, west, hub, name, peerclient.ServiceAPI)
	}
	_, err = west.connect(token, ConnectOptions{Via: "east"})
	must(t, err)
}

func TestIntroductionsDoNotReachBehindAHub(t *testing.T) {
	_, east, west, north := newStar(t, ConnectOptions{})
	east.allow("west", "north")
	token := north.tokenVia("east")
	introduce := func(text string) error {
		return west.newConnect(mustGet[tokens.Token](t)(tokens.Parse(text))).run(t.Context())
	}
	wantError(t, introduce(token), "an introduction cannot connect through a hub")

	events, err := west.connect(token, ConnectOptions{Via: "east"})
	must(t, err)
	if !strings.Contains(events.String(), "the connection with east is not isolated") {
		t.Errorf("connect does not warn of introductions:\n%s", events)
	}

	// The hub has kept the certificates from being renewed, and brings its own north.
	expire := func(p *records.Peer) { p.UserExpires = p.Since.AddDate(-1, 0, 0) }
	must(t, west.records.Update(t.Context(), west.peer("north"), expire))
	other := newCluster(t, "north", 3)
	wantError(t, introduce(other.token(tokens.Options{})), "an introduction cannot replace")

	invitation, err := requestToken(t.Context(), east.client, east.peer("west"), "north")
	must(t, err)
	_, err = other.connect(invitation, ConnectOptions{})
	wantError(t, err, "an introduction cannot replace")
}

func TestPeeringsThroughHub(t *testing.T) {
	n := newInternet(t)
	healthy := func(s *site) { s.Report = func(string) Report { return Report{} } }
	sites := []*site{n.add("east", 1, exposed, healthy), n.add("west", 2, healthy), n.add("north", 3, healthy)}
	var clusters []*declaring
	for _, s := range sites {
		g := n.guard(s)
		g.declared.all = map[string]declaration.Declaration{}
		clusters = append(clusters, &declaring{holderCluster: g, reconciler: NewReconciler(g.holder)})
	}
	for _, a := range clusters {
		for _, b := range clusters {
			if a != b {
				a.watch(b.holderCluster)
			}
		}
	}
	east := clusters[0]
	west := clusters[1]
	north := clusters[2]
	declare := func(c *declaring, d declaration.Declaration) {
		c.declared.mu.Lock()
		defer c.declared.mu.Unlock()
		d.Secret, d.Version = []byte(testSecret), d.Via+records.RelayText(d.Relay)
		c.declared.all[d.Peer] = d
	}
	await := func(c *declaring, peer, reason, text string) {
		t.Helper()
		testenv.Eventually(t, fmt.Sprintf("%s has %s as %s: %s", c.Self.Cluster, peer, reason, text), func() bool {
			for _, c := range clusters {
				c.round()
			}
			return c.standings[peer].Reason == reason && strings.Contains(c.standings[peer].Message, text)
		})
	}
	declare(west, declaration.Declaration{Peer: "north", Via: "east"})
	await(west, "north", declaration.ReasonPeerUnreachable, "not connected with the hub east")
	for _, c := range []*declaring{west, north} {
		declare(east, declaration.Declaration{Peer: c.Self.Cluster})
		declare(c, declaration.Declaration{Peer: "east", TransitEndpoints: sites[0].transit})
		await(c, "east", declaration.ReasonConnected, "")
	}
	await(west, "north", declaration.ReasonPeerUnreachable, "does not relay for west")
	local := mustGet[*localCluster](t)(west.holder.role.describe(t.Context()))
	wantError(t, local.checkTakeover(t.Context(), preflight.Side{}, "north", pki.Fingerprint{}), "accepts no introduction")
	declare(east, declaration.Declaration{Peer: "west", Relay: new(true)})
	declare(east, declaration.Declaration{Peer: "north", Relay: new(true)})
	await(west, "north", declaration.ReasonWaitingForPeer, "create the Peering west there")
	declare(north, declaration.Declaration{Peer: "west", Via: "east"})
	await(west, "north", declaration.ReasonConnected, "through the hub east")
	await(north, "west", declaration.ReasonConnected, "through the hub east")

	declare(north, declaration.Declaration{Peer: "west", Via: "south"})
	await(north, "west", declaration.ReasonPathChangeFailed, "delete the Peering west")
	wantError(t, east.holder.SetRelay(t.Context(), "west", false), "spec.relay")
	declare(east, declaration.Declaration{Peer: "west"})
	east.round()
	if sites[0].record("west").Relay != nil {
		t.Error("removing spec.relay did not withdraw the hub's consent")
	}
}

func TestInvalidVia(t *testing.T) {
	for want, d := range map[string]declaration.Declaration{
		"its own hub":      {Via: "north"},
		"spec.relay":       {Via: "west"},
		"cannot be forced": {Via: "east", Path: records.ChooseDirect},
		"combined":         {Via: "east", Endpoints: []string{"192.0.2.1"}},
	} {
		d.Peer, d.Secret = "north", []byte(testSecret)
		if s := d.Check("west"); s == nil || s.Reason != declaration.ReasonInvalidSpec ||
			!strings.Contains(s.Message, want) {
			t.Errorf("via %s: %+v, want %q", d.Via, s, want)
		}
	}
}

func TestHubToken(t *testing.T) {
	token := sampleToken()
	token.Endpoints = nil
	token.Transit = nil
	token.Hub = "east"
	got, err := tokens.Parse(token.String())
	if err != nil || got.Hub != "east" || len(got.Endpoints) > 0 || !strings.HasPrefix(token.String(), "cm2.") {
		t.Errorf("got the hub %q and the endpoints %q: %v", got.Hub, got.Endpoints, err)
	}
}
