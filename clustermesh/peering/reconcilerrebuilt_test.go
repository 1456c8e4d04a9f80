package peering

import (
	"context"
	"reflect"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/dev/testenv"
)

// Origin makes the fake an Origins.
func (s *declarations) Origin(ctx context.Context, peer string) (declaration.Origin, error) {
	d, _ := s.Lookup(ctx, peer)
	s.mu.Lock()
	defer s.mu.Unlock()
	return declaration.Origin{UID: d.UID, Epoch: s.epoch, EpochStart: s.epochStart}, nil
}

func (c *declaring) edit(peer string, change func(*declaration.Declaration)) {
	c.declared.mu.Lock()
	defer c.declared.mu.Unlock()
	d := c.declared.all[peer]
	change(&d)
	d.Version += "+"
	c.declared.all[peer] = d
}

// recreate gives a declaration a new UID.
func (c *declaring) recreate(peer string) {
	c.edit(peer, func(d *declaration.Declaration) { d.UID += "u" })
}

func (c *declaring) newEpoch() {
	c.declared.mu.Lock()
	defer c.declared.mu.Unlock()
	c.declared.epoch += "e"
	c.declared.epochStart = time.Now()
}

func (c *declaring) allowReplacing(old *declaring) {
	c.edit(old.Self.Cluster, func(d *declaration.Declaration) { d.ReplaceCA = old.authority.Fingerprint().String() })
}

func (c *declaring) connection(peer string) string { return new(c.peer(peer)).Connection() }

func TestRecreatedDeclarationReconnects(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	east.newEpoch()
	declareBoth(east, west)
	converge(t, east, west)
	for _, c := range []struct {
		name       string
		change     func()
		reconnects bool
	}{
		{"a mark without a UID", func() {}, false},
		{"a new UID", func() {}, true},
		{"a new UID under a new leader", func() { east.reconciler = NewReconciler(east.holder) }, true},
		{"a restore from a backup", east.newEpoch, false},
		{"a restore that starts the controller first", func() {
			d := east.declared.all["west"]
			east.newEpoch()
			east.undeclare("west")
			east.round()
			east.declare("west", "")
			east.edit("west", func(now *declaration.Declaration) { *now = d })
		}, false},
		{"a new UID after a restore", func() {}, true},
	} {
		before := east.connection("west")
		c.change()
		east.recreate("west")
		converge(t, east, west)
		if got := east.connection("west") != before; got != c.reconnects || len(east.readers()) != 1 {
			t.Errorf("%s: reconnected: %t; users %v", c.name, got, east.readers())
		}
	}
	east.newEpoch()
	east.undeclare("west")
	east.clock.set(restoreGrace + time.Second)
	east.round()
	if east.state("west") != "" {
		t.Error("a Peering that the backup lacks stays connected")
	}
}

func TestOlderDeclarationIsARestore(t *testing.T) {
	now := time.Now()
	m := declaredMark{UID: "b", Created: now, Epoch: "e"}
	if m.recreated(declaration.Origin{UID: "a", Created: now.Add(-time.Hour), Epoch: "e"}) ||
		!m.recreated(declaration.Origin{UID: "c", Created: now, Epoch: "e"}) ||
		!m.recreated(declaration.Origin{UID: "c", Created: now}) {
		t.Error("only a declaration that is not older than the mark was created again")
	}
}

func TestDeclarationsMergeTwoMeshes(t *testing.T) {
	testenv.Merge(t, testenv.Store)
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	north := newDeclaring(t, "north", 3)
	south := newDeclaring(t, "south", 4)
	declareBoth(east, west)
	declareBoth(north, south)
	converge(t, east, west, north, south)
	before := north.connection("south")

	declareBoth(east, north)
	declareBoth(east, south)
	converge(t, east, west, north, south)
	if north.connection("south") != before {
		t.Error("the merge has replaced the connection between north and south")
	}
}

// rebuild stops a cluster, and returns one with the same name and nothing else.
func (c *declaring) rebuild(id identity.ClusterID) *declaring {
	c.stopHolder()
	return newDeclaring(c.t.(*testing.T), c.Self.Cluster, id)
}

func TestRebuiltClusterRejoins(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	north := newDeclaring(t, "north", 3)
	old := newDeclaring(t, "west", 2)
	declareBoth(east, north)
	declareBoth(east, old)
	declareBoth(north, old)
	converge(t, east, north, old)
	pinned := old.authority.Fingerprint().String()
	untouched := east.connection("north")
	if got := east.standings["west"].PeerCA; got != pinned {
		t.Errorf("the standing has the CA %q", got)
	}

	// The secret alone replaces nothing, and both sides give the same advice.
	west := old.rebuild(9)
	declareBoth(east, west)
	declareBoth(north, west)
	advice := "set spec.replaceCA: " + pinned + " in the Peering west"
	east.want("west", declaration.ReasonPeerCAChanged, advice)
	west.want("east", declaration.ReasonCARejected, advice)
	_, err := west.connect(east.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, advice)

	// Nor does the permission alone.
	east.allowReplacing(old)
	north.allowReplacing(old)
	east.edit("west", func(d *declaration.Declaration) { d.Secret = []byte(testSecret + "x") })
	east.clock.set(successorTTL)
	east.round()
	if east.state("west") != records.Connected {
		t.Errorf("without the secret: %+v", east.standings["west"])
	}
	east.clock.set(0)
	east.edit("west", func(d *declaration.Declaration) { d.Secret = []byte(testSecret) })
	converge(t, east, north, west)
	for _, c := range []*declaring{east, north} {
		if c.standings["west"].PeerID != 9 || len(c.readers()) != 2 ||
			!reflect.DeepEqual(c.agent.Ring().Keys, west.agent.Ring().Keys) {
			t.Errorf("%s: %+v, users %v", c.Self.Cluster, c.standings["west"], c.readers())
		}
	}
	if east.connection("north") != untouched {
		t.Error("east has reconnected north")
	}

	// The permission is used up.
	third := west.rebuild(10)
	third.declare("east", testSecret, east.endpoint)
	third.want("east", declaration.ReasonCARejected, west.authority.Fingerprint().String())
	east.want("west", declaration.ReasonPeerCAChanged, third.authority.Fingerprint().String())
}

func TestLivePeerIsNotReplaced(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	twin := newDeclaring(t, "west", 3)
	declareBoth(east, west)
	converge(t, east, west)
	east.allowReplacing(west)
	twin.declare("east", testSecret, east.endpoint)
	twin.want("east", declaration.ReasonWaitingForPeer, "no longer responds")
	east.want("west", declaration.ReasonConnected, "")

	// East never learns the new address, so the rebuilt cluster must join it.
	west.stopHolder()
	converge(t, east, twin)
}

func TestPeerWithoutAControllerStaysReady(t *testing.T) {
	g := migrate(newCluster(t, "east", 1, func(c *cluster) {
		c.Report = func(string) Report { return Report{RTT: time.Millisecond} }
	}))
	east := &declaring{holderCluster: g, reconciler: NewReconciler(g.holder)}
	west := newDeclaring(t, "west", 2)
	declareBoth(east, west)
	converge(t, east, west)
	west.stopHolder()
	east.want("west", declaration.ReasonConnected, "its controller does not respond")
}

// behindNAT returns a cluster on the internet whose declaration lists the transit
// port of a peer that exposes one.
func (n *internet) behindNAT(name string, id identity.ClusterID, peer string, exposes bool) *declaring {
	s := n.add(name, id, func(s *site) {
		s.Report = func(string) Report { return Report{} }
		if exposes {
			s.transit = []string{"198.51.100.1:7970"}
		}
	})
	g := n.guard(s)
	c := &declaring{holderCluster: g, reconciler: NewReconciler(g.holder)}
	c.declare(peer, testSecret)
	if !exposes {
		c.edit(peer, func(d *declaration.Declaration) { d.TransitEndpoints = []string{"198.51.100.1"} })
	}
	return c
}

// await runs rounds until a has a reason for b.
func await(a, b *declaring, reason string) {
	a.t.Helper()
	testenv.Eventually(a.t, a.Self.Cluster+" reports "+reason, func() bool {
		b.round()
		a.round()
		return a.standings[b.Self.Cluster].Reason == reason
	})
}

func TestRebuiltClusterRejoinsThroughTransit(t *testing.T) {
	testenv.Merge(t, testenv.Store)
	for _, exposes := range []bool{true, false} {
		n := newInternet(t)
		east := n.behindNAT("east", 1, "west", !exposes)
		old := n.behindNAT("west", 2, "east", exposes)
		await(east, old, declaration.ReasonConnected)
		old.stopHolder()
		west := n.behindNAT("west", 3, "east", exposes)
		await(east, west, declaration.ReasonPeerCAChanged)
		east.allowReplacing(old)
		await(east, west, declaration.ReasonConnected)
		await(west, east, declaration.ReasonConnected)
	}
}

// Without the link key, the cluster that exposes the port cannot tell the other.
func TestUnannouncedDisconnectThroughTransitHeals(t *testing.T) {
	n := newInternet(t)
	cloud := n.behindNAT("east", 1, "west", true)
	dc := n.behindNAT("west", 2, "east", false)
	await(dc, cloud, declaration.ReasonConnected)
	mustGet[Disconnected](t)(cloud.Disconnect(t.Context(), "west", true))
	dc.want("east", declaration.ReasonPeerUnreachable, "")
	dc.clock.set(unpairedGrace + time.Second)
	await(dc, cloud, declaration.ReasonConnected)
}

func TestAdviceFitsADeclaredPeer(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	declareBoth(east, west)
	converge(t, east, west)
	east.round()
	_, err := east.connect(west.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "kubectl delete peering west")
	if strings.Contains(err.Error(), "clustermesh disconnect") {
		t.Error(err)
	}
}
