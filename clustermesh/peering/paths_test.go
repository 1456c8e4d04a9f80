package peering

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/tunnel/transit"
)

// internet stands in for NAT and the transit nodes between test clusters. A
// cluster reaches only its own endpoints, public addresses and transit ports.
type internet struct {
	t  *testing.T
	mu sync.Mutex
	// sites are by cluster name.
	sites map[string]*site
	// routed lets all clusters reach each other's private addresses.
	routed bool
}

type site struct {
	*cluster
	// node is the Service of its agent, which a test may replace.
	node    *Service
	store   string
	public  bool
	transit []string
	nodes   []netip.Addr
	id      identity.ClusterID
	// encryption and release change its description.
	encryption identity.Encryption
	release    string
	// memory is the store without injected faults.
	memory kvstore.Store
}

func newInternet(t *testing.T) *internet { return &internet{t: t, sites: map[string]*site{}} }

func exposed(s *site)  { s.transit = []string{fmt.Sprintf("198.51.100.%d:7970", s.id)} }
func oneToOne(s *site) { s.public = true }
func sameNodes(s *site) {
	s.nodes = []netip.Addr{netip.MustParseAddr("172.29.0.11")}
}

// publicOf is the 1:1 NAT of a loopback endpoint.
func publicOf(endpoint string) string {
	return strings.Replace(endpoint, "127.0.0.1", "203.0.113.1", 1)
}

func (n *internet) add(name string, id identity.ClusterID, options ...func(*site)) *site {
	s := &site{id: id}
	newCluster(n.t, name, id, func(c *cluster) {
		s.cluster, s.node, s.store, s.memory = c, c.Service, hostport.OfStore(c.StoreEndpoints)[0], c.Store
		for _, option := range options {
			option(s)
		}
		c.Cluster = func() identity.ClusterInfo {
			n.mu.Lock()
			defer n.mu.Unlock()
			info := peeringtest.Cluster(name, id)
			info.ID = s.id
			info.Version = cmp.Or(s.release, info.Version)
			info.Encryption = cmp.Or(s.encryption, info.Encryption)
			return info
		}
		c.TransitEndpoints = s.transit
		c.Exposure = func(context.Context) preflight.Exposure {
			e := preflight.Exposure{LocalStore: c.StoreEndpoints, Nodes: s.nodes, PrivateNodes: 1}
			if s.public {
				e.PublicStore = []string{publicOf("https://" + s.store)}
				e.PublicEndpoints = []string{publicOf(c.endpoint)}
				e.PublicNodes = 1
				e.PrivateNodes = 0
			}
			return e
		}
		c.DialTransit = func(ctx context.Context, to, service, address string) (net.Conn, error) {
			if service == string(transit.Onward) {
				return n.streamThrough(ctx, s, to, address, peerclient.ServiceAPI)
			} else if p := s.record(to); p.Hub() != "" {
				return n.streamThrough(ctx, s, p.Hub(), to, service)
			}
			return n.stream(ctx, s, to, service)
		}
		n.attach(s, c.Service)
	})
	n.mu.Lock()
	defer n.mu.Unlock()
	n.sites[name] = s
	return s
}

// attach puts a process of a cluster behind its NAT.
func (n *internet) attach(s *site, process *Service) {
	process.network.DialGuest = n.guest
	process.disconnector.notifyTimeout = 5 * time.Second
	process.network.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
		address = strings.Replace(address, "192.0.2.1:", "127.0.0.1:", 1) // as in startHolder
		for _, to := range n.all() {
			for _, at := range []string{to.endpoint, to.store} {
				switch {
				case to.public && address == publicOf(at), slices.Contains(n.transitOf(to), address):
					return dialLoopback(ctx, at)
				case address == at && to != s && !n.routed:
					return nil, syscall.ENETUNREACH
				}
			}
		}
		return dialLoopback(ctx, address)
	}
}

func dialLoopback(ctx context.Context, address string) (net.Conn, error) {
	if !strings.HasPrefix(address, "127.0.0.1:") {
		return nil, syscall.ENETUNREACH
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

func (n *internet) all() (all []*site) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.sites {
		all = append(all, s)
	}
	return all
}

func (n *internet) transitOf(s *site) []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return s.transit
}

func (n *internet) guest(ctx context.Context, endpoint string, key []byte) (net.Conn, error) {
	for _, s := range n.all() {
		if !slices.Contains(n.transitOf(s), endpoint) {
			continue
		}
		if !slices.ContainsFunc(s.node.TransitGuests(), func(g tokens.Guest) bool { return string(g.Key) == string(key) }) {
			return nil, transit.ErrRejected
		}
		return dialLoopback(ctx, s.endpoint)
	}
	return nil, syscall.ENETUNREACH
}

// stream works if the two records would bring a link up.
func (n *internet) stream(ctx context.Context, from *site, name, service string) (net.Conn, error) {
	n.mu.Lock()
	to := n.sites[name]
	n.mu.Unlock()
	here := from.transitWith(name)
	there := to.transitWith(from.Self.Cluster)
	if here == nil || there == nil {
		return nil, errors.New("no link")
	}
	accepts := func(a, b *records.Transit) bool {
		return slices.ContainsFunc(a.Keys, func(k records.LinkKey) bool { return string(k.Key) == string(b.Keys[0].Key) })
	}
	dials := func(t *records.Transit, s *site) bool {
		return len(hostport.Except(t.Addresses, n.transitOf(s))) < len(t.Addresses)
	}
	if !accepts(here, there) || !accepts(there, here) || (!dials(here, to) && !dials(there, from)) {
		return nil, errors.New("no link")
	}
	addresses := map[string]string{peerclient.ServiceAPI: to.endpoint, peerclient.ServiceStore: to.store}
	return dialLoopback(ctx, addresses[service])
}

func (s *site) transitWith(peer string) *records.Transit {
	entry, _ := s.memory.Get(context.Background(), records.PeerKey(peer))
	p, _ := records.DecodePeer(entry.Key, entry.Value)
	return p.Link(time.Now())
}

// guard gives a site node credentials.
func (n *internet) guard(s *site) *holderCluster {
	g := migrate(s.cluster, func(h *Service) { n.attach(s, h) })
	s.node = g.agent
	return g
}

func wantPath(t *testing.T, a, b *site, path records.PathChoice) {
	t.Helper()
	for _, pair := range [][2]*site{{a, b}, {b, a}} {
		p := pair[0].peer(pair[1].Self.Cluster)
		if p.State != records.Connected || p.Choice() != path {
			t.Errorf("%s has %s as %s on the path %s, want connected on %s",
				pair[0].Self.Cluster, p.Name(), p.State, p.Choice(), path)
		}
		if _, err := pair[0].node.Ask(t.Context(), p); err != nil {
			t.Errorf("%s asks %s: %v", pair[0].Self.Cluster, p.Name(), err)
		}
	}
}

func wantNoPeers(t *testing.T, sites ...*site) {
	t.Helper()
	for _, s := range sites {
		if entries, err := s.Store.List(t.Context(), records.PeersPrefix); err != nil || len(entries)+len(s.readers()) > 0 {
			t.Errorf("%s has %d records and the users %q: %v", s.Self.Cluster, len(entries), s.readers(), err)
		}
	}
}

func TestConnectFindsThePath(t *testing.T) {
	type options = []func(*site)
	for name, c := range map[string]struct {
		routed         bool
		issuer, joiner options
		force, want    records.PathChoice
		problem        []string
	}{
		"direct is preferred": {
			routed: true, issuer: options{exposed, oneToOne}, joiner: options{oneToOne}, want: records.ChooseDirect,
		},
		"public before transit": {
			issuer: options{exposed, oneToOne}, joiner: options{oneToOne}, want: records.ChoosePublic,
		},
		"public with equal nodes": {
			routed: true, issuer: options{oneToOne, sameNodes},
			joiner: options{oneToOne, sameNodes}, want: records.ChoosePublic,
		},
		"public in one direction": {issuer: options{exposed, oneToOne}, want: records.ChooseTransit},
		"transit":                 {issuer: options{exposed}, want: records.ChooseTransit},
		"transit with equal nodes": {
			routed: true, issuer: options{exposed, sameNodes}, joiner: options{sameNodes}, want: records.ChooseTransit,
		},
		"the issuer dials": {issuer: options{oneToOne}, joiner: options{exposed}, want: records.ChooseTransit},
		"forced": {
			routed: true, issuer: options{exposed}, force: records.ChooseTransitTCP, want: records.ChooseTransitTCP,
		},
		"forced in vain": {issuer: options{exposed}, force: records.ChooseDirect, problem: []string{"no route"}},
		"forced without a port": {
			routed: true, force: records.ChooseTransit,
			problem: []string{"neither west nor east exposes a transit port"},
		},
		"unknown choice":  {force: "pigeon", problem: []string{`invalid path "pigeon"`}},
		"nothing exposed": {problem: []string{"east cannot be reached", "--transit loadbalancer"}},
		"equal nodes only": {
			routed: true, issuer: options{sameNodes}, joiner: options{sameNodes},
			problem: []string{"have a node at 172.29.0.11", "transit port"},
		},
		"a dial-only token": {
			joiner: options{exposed}, problem: []string{"create the token here, in west, and run connect in east"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newInternet(t)
			n.routed = c.routed
			east := n.add("east", 1, c.issuer...)
			west := n.add("west", 2, c.joiner...)
			events, err := west.connect(east.token(tokens.Options{}), ConnectOptions{Path: c.force})
			if c.problem != nil {
				wantError(t, err, c.problem...)
				wantNoPeers(t, east, west)
				return
			}
			if err != nil {
				t.Fatalf("%v\n%s", err, events)
			}
			wantPath(t, east, west, c.want)
			if last := events.all[len(events.all)-1]; last.Path != c.want ||
				!strings.Contains(last.Text, "path: "+strings.TrimSuffix(string(c.want), "-tcp")) {
				t.Errorf("the last event is %+v", last)
			}
		})
	}
}

func TestConnectFallsBackWhenPacketsDoNotPass(t *testing.T) {
	n := newInternet(t)
	n.routed = true
	east := n.add("east", 1, exposed, oneToOne)
	west := n.add("west", 2, oneToOne)
	east.setVerify(func(_ context.Context, p records.Peer) error {
		if !p.ByTransit() {
			return errSilent
		}
		return nil
	})
	west.mustConnect(east.cluster)
	wantPath(t, east, west, records.ChooseTransit)
}

func TestTransitLeavesNothingBehind(t *testing.T) {
	n := newInternet(t)
	east := n.add("east", 1, exposed)
	west := n.add("west", 2)
	west.setVerify(func(context.Context, records.Peer) error { return errSilent })
	_, err := west.connect(east.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, errSilent.Error())
	wantNoPeers(t, east, west)

	west.setVerify(nil)
	west.mustConnect(east.cluster)
	key := east.peer("west").Transit.Keys[0]
	done, err := east.Disconnect(t.Context(), "west", false)
	if err != nil || !done.Told {
		t.Fatalf("disconnect: %+v, %v", done, err)
	}
	testenv.Eventually(t, "west knows", func() bool { return west.state("east") == records.Left })
	wantNoPeers(t, east)
	if west.peer("east").Transit != nil {
		t.Error("the record of a peer that left has link keys")
	}
	if shown := fmt.Sprintf("%v %+v", key,
		records.Transit{Keys: []records.LinkKey{key}}); strings.Contains(shown, fmt.Sprint(key.Key)) {
		t.Error("a formatted link key shows its bytes")
	}

	token := mustGet[tokens.Token](t)(east.CreateToken(t.Context(), tokens.Options{}))
	admitted := func() bool {
		return slices.ContainsFunc(east.TransitGuests(), func(g tokens.Guest) bool { return g.ID == token.ID })
	}
	testenv.Eventually(t, "the token's guest is admitted", admitted)
	must(t, east.DeleteToken(t.Context(), token.ID))
	testenv.Eventually(t, "the deleted token's guest is gone", func() bool { return !admitted() })
}

func TestTokenKeepsTransitAddresses(t *testing.T) {
	token := tokens.New()
	token.Mesh, token.Cluster, token.Expires = "causeway", "east", time.Unix(1790000000, 0).UTC()
	list := func(format string, n int) (all []string) {
		for i := range n {
			all = append(all, fmt.Sprintf(format, i+1))
		}
		return all
	}
	token.SetEndpoints(list("10.0.0.%d:7958", 8), list("203.0.113.%d:7958", 4), list("[2001:db8::%d]:443", 5))
	got := mustGet[tokens.Token](t)(tokens.Parse(token.String()))
	if !slices.Equal(got.Endpoints, append(list("10.0.0.%d:7958", 2), list("203.0.113.%d:7958", 2)...)) ||
		!slices.Equal(got.Transit, list("[2001:db8::%d]:443", 3)) {
		t.Errorf("endpoints %q, transit %q", got.Endpoints, got.Transit)
	}
}

// The data center dials two clouds. The second must join its mesh, although it
// issues the token, and has the ID of the first.
func TestDialOnlyClusterLeads(t *testing.T) {
	n := newInternet(t)
	dc := n.add("dc", 1)
	first := n.add("first", 2, exposed)
	second := n.add("second", 3, exposed)
	dc.mustConnect(first.cluster)
	n.mu.Lock()
	second.id = 2
	n.mu.Unlock()

	dc.mustConnect(second.cluster)
	wantPath(t, dc, second, records.ChooseTransit)
	wantPath(t, first, second, records.ChooseTransit)
	if got := dc.peer("second").Cluster.ID; got == 2 || string(second.Ring().Keys[0]) != string(first.Ring().Keys[0]) ||
		string(dc.Ring().Keys[0]) != string(first.Ring().Keys[0]) {
		t.Errorf("second has the ID %d, or the clusters have different gossip keys", got)
	}
}

func TestIntroductionsChooseAPathPerPair(t *testing.T) {
	n := newInternet(t)
	hub := n.add("hub", 1, exposed, oneToOne)
	a := n.add("a", 2)
	b := n.add("b", 3)
	cloud := n.add("cloud", 4, exposed, oneToOne)
	a.mustConnect(hub.cluster)
	events, err := b.connect(hub.token(tokens.Options{}), ConnectOptions{})
	if err != nil || b.state("a") != "" || !strings.Contains(events.String(),
		"not connected with a, which cannot be reached: neither it nor b exposes a transit port") {
		t.Errorf("two dial-only clusters: %v\n%s", err, events)
	}
	wantPath(t, b, hub, records.ChooseTransit)
	cloud.mustConnect(hub.cluster)
	wantPath(t, cloud, hub, records.ChoosePublic)
	wantPath(t, cloud, a, records.ChooseTransit)
	wantPath(t, cloud, b, records.ChooseTransit)
}

func TestPeersLearnTransitAddresses(t *testing.T) {
	n := newInternet(t)
	east := n.add("east", 1, exposed)
	west := n.add("west", 2)
	north := n.add("north", 3, exposed)
	west.mustConnect(east.cluster)
	north.mustConnect(east.cluster)
	move := func(advertised string, working ...string) {
		east.stop()
		n.mu.Lock()
		east.transit = working
		east.TransitEndpoints = []string{advertised}
		n.mu.Unlock()
		east.restart()
	}
	wantAt := func(want ...string) {
		t.Helper()
		if got := west.peer("east").Transit.Addresses; !slices.Equal(got, want) {
			t.Errorf("west dials %q, want %q", got, want)
		}
	}
	move("198.51.100.2:443", "198.51.100.1:7970", "198.51.100.2:443")
	must(t, east.Relocate(t.Context(), "west"))
	wantAt("198.51.100.2:443", "198.51.100.1:7970")
	move("198.51.100.2:443", "198.51.100.2:443")
	must(t, west.Relocate(t.Context(), "east"))
	wantAt("198.51.100.2:443")

	// The address is lost at once, but east can still dial north.
	move("198.51.100.3:443", "198.51.100.3:443")
	must(t, east.Relocate(t.Context(), "north"))
	wantError(t, west.Relocate(t.Context(), "east"), "no link")
	wantPath(t, east, west, records.ChooseTransit)
}

func TestRevocationReplacesTheLinkKey(t *testing.T) {
	n := newInternet(t)
	east := n.add("east", 1, exposed)
	west := n.add("west", 2)
	eastHolder := n.guard(east)
	westHolder := n.guard(west)
	eastHolder.watch(westHolder)
	westHolder.watch(eastHolder)
	if err := westHolder.holder.Connect(t.Context(), east.token(tokens.Options{}),
		ConnectOptions{}, func(Event) {}); err != nil {
		t.Fatal(err)
	}
	old := west.peer("east").Transit.Keys[0]
	results := mustGet[[]CutOffResult](t)(westHolder.holder.CutOff(t.Context()))
	here := west.peer("east")
	there := east.peer("west")
	if !results[0].Done || !strings.Contains(results[0].Detail, "link key") || !here.Exposed.IsZero() {
		t.Errorf("results: %+v", results)
	}
	if keys := here.Transit.Keys; len(keys) != 1 || keys[0].ID <= old.ID ||
		string(records.Encode(keys)) != string(records.Encode(there.Transit.Keys)) {
		t.Errorf("the keys were %v, and are %v and %v", old, keys, there.Transit.Keys)
	}
	wantPath(t, east, west, records.ChooseTransit)
	// Every node has the certificate, which alone must not change the key.
	err := west.node.client.Call(t.Context(), here, func(l *rpc.Link) error {
		_, err := rpc.NewPathsClient(l.GRPC).Rekey(t.Context(), &rpc.RekeyRequest{
			Step: rpc.RekeyRequest_ONLY, Key: transitKeyOf(records.NewLinkKey(here.Transit.Keys)),
		})
		return err
	})
	if err == nil || len(east.peer("west").Transit.Keys) != 1 {
		t.Errorf("a node replaced the link key: %v", err)
	}
}

// Two replacements at once, in every order of their steps, end with one common key.
func TestConcurrentRekeysConverge(t *testing.T) {
	first := records.NewLinkKey(nil)
	keys := [2]records.LinkKey{records.NewLinkKey([]records.LinkKey{first}), records.NewLinkKey([]records.LinkKey{first})}
	var explore func(state [2][]records.LinkKey, done [2]int)
	explore = func(state [2][]records.LinkKey, done [2]int) {
		for i := range 2 {
			if !slices.ContainsFunc(state[1-i], func(k records.LinkKey) bool { return k.ID == state[i][0].ID }) &&
				done[1-i] == 0 {
				t.Fatalf("after the steps %v, a key in use is rejected: %v", done, state)
			}
		}
		if done == [2]int{6, 6} && (len(state[0]) != 1 || len(state[1]) != 1 || state[0][0].ID != state[1][0].ID ||
			state[0][0].ID == first.ID) {
			t.Fatalf("the clusters end with %v", state)
		}
		for by := range 2 {
			if next, steps := state, done; done[by] < 6 {
				at := (by + 1 + done[by]) % 2 // the peer first
				next[at], steps[by] = rekeyed(state[at], rpc.RekeyRequest_Step(done[by]/2), keys[by]), done[by]+1
				explore(next, steps)
			}
		}
	}
	explore([2][]records.LinkKey{{first}, {first}}, [2]int{})
}

func TestVerifyStore(t *testing.T) {
	ca := mustGet[*pki.Authority](t)(pki.NewAuthority("east", time.Now()))
	other := mustGet[*pki.Authority](t)(pki.NewAuthority("east", time.Now()))
	p := records.Peer{Authority: string(ca.CertPEM()), StoreNames: []string{"10.0.0.2", "etcd.internal"}}
	for _, c := range []struct {
		by         *pki.Authority
		user, host string
		ok         bool
	}{
		{ca, "server", "etcd.internal", true}, {ca, "server", "10.0.0.2", true},
		{ca, "server", "10.0.0.3", false}, {other, "server", "10.0.0.2", false},
		{ca, records.NodeServerUser, "10.0.0.2", false},
	} {
		pair := mustGet[pki.Pair](t)(c.by.Issue(pki.Request{
			User: c.user, Server: true, Hosts: []string{c.host},
		}, time.Now()))
		var state tls.ConnectionState
		state.PeerCertificates = append(state.PeerCertificates, mustCert(t, string(pair.Cert)))
		if err := p.VerifyStore(state, time.Now()); (err == nil) != c.ok {
			t.Errorf("%s at %s: %v", c.user, c.host, err)
		}
	}
}

// Whichever cluster ranks higher, the one that can dial connects.
func TestPeeringsConnectThroughTransit(t *testing.T) {
	for _, names := range [][2]string{{"east", "west"}, {"west", "east"}} {
		n := newInternet(t)
		cloud := n.add(names[0], 1, exposed)
		dc := n.add(names[1], 2)
		holders := []*holderCluster{n.guard(cloud), n.guard(dc)}
		holders[0].watch(holders[1])
		holders[1].watch(holders[0])
		secret := []byte("a shared secret of at least 32 bytes")
		declared := []declaration.Declaration{
			{Peer: names[1], Secret: secret, Path: records.ChooseTransitTCP},
			{Peer: names[0], Secret: secret, TransitEndpoints: []string{"198.51.100.1"}},
		}
		var standings [2]declaration.Standing
		var reconcilers []*Reconciler
		for i, g := range holders {
			g.declared.all = map[string]declaration.Declaration{declared[i].Peer: declared[i]}
			reconcilers = append(reconcilers, NewReconciler(g.holder))
		}
		round := func(i int) declaration.Standing {
			reconcilers[i].Reconcile(t.Context(), declared[i:i+1], func(_ string, s declaration.Standing) {
				standings[i] = s
			})
			return standings[i]
		}
		if s := round(1); s.Reason != declaration.ReasonWaitingForPeer || !strings.Contains(s.Message, "transit port") {
			t.Errorf("before the other controller has run: %+v", s)
		}
		if s := round(0); s.Reason != declaration.ReasonWaitingForPeer ||
			!strings.Contains(s.Message, "spec.transitEndpoints "+cloud.transit[0]) {
			t.Errorf("a Peering without endpoints: %+v", s)
		}
		testenv.Eventually(t, "both are connected", func() bool { return round(1).PeerID != 0 && round(0).PeerID != 0 })
		wantPath(t, cloud, dc, records.ChooseTransitTCP)
		if standings[0].Path != records.ChooseTransitTCP {
			t.Errorf("standing: %+v", standings[0])
		}
	}
}
