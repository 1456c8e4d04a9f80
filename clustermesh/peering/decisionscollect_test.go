package peering

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/intent"
	"causeway/kvstore/fake"
)

// cutOff disconnects the nodes that are added from now on from etcd.
func (g *holderCluster) cutOff() {
	store := g.Store.(*fake.Memory).Client()
	store.Disconnect()
	g.t.Cleanup(func() { store.Close() })
	g.prepare = append(g.prepare, func(s *Service) { s.Store = store })
}

// withMembers starts a cluster whose agents know the given members.
func withMembers(t *testing.T, members *atomic.Pointer[nodepoll.Members]) *holderCluster {
	members.Store(&nodepoll.Members{})
	return migrate(newCluster(t, "east", 1), func(s *Service) {
		if s.Node == nil {
			return
		}
		s.Node.Members = func() nodepoll.Members { return *members.Load() }
		s.Applied = func(string) records.Applied { return records.Applied{} }
		dial := s.network.Dial
		s.network.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			return dial(ctx, network, strings.Replace(address, "192.0.2.1:", "127.0.0.1:", 1))
		}
	})
}

func TestStaleCopyWaitsForTheOtherNodes(t *testing.T) {
	t.Parallel()
	var members atomic.Pointer[nodepoll.Members]
	east := withMembers(t, &members)
	west := newCluster(t, "west", 2)
	ctx := t.Context()
	east.mustConnect(west)
	stale := east.peer("west")
	must(t, east.SetScope(ctx, "west", importing(t)))
	saved := records.Encode(mustGet[[]peerstore.StoredIntent](t)(east.records.Intents(ctx)))
	east.stopHolder()
	east.losePeer("west")
	east.startHolder()

	east.cutOff()
	east.prepare = append(east.prepare, func(s *Service) { s.Decisions.memory = peerstore.NewMemory() })
	current := east.addNode("node2", "127.0.0.1:0")
	node2, _ := east.lookup(current.Self)
	members.Store(&nodepoll.Members{Live: []identity.Node{node2}})
	w := &accessWatch{Decisions: east.agent.Decisions}
	todo := peerstore.Repairs{Records: map[string]records.Peer{"west": stale}}
	wantError(t, w.writeBack(ctx, todo), "node2 may know newer limits")
	if len(east.readers()) > 0 {
		t.Fatal("west has access before node2 has responded")
	}
	must(t, current.Decisions.memory.Load(saved))
	testenv.Eventually(t, "the record is written back", func() bool { return w.writeBack(ctx, todo) == nil })
	east.wantScope("west", importing(t))
}

func TestUnregisteredNodeLags(t *testing.T) {
	t.Parallel()
	var members atomic.Pointer[nodepoll.Members]
	east := withMembers(t, &members)
	members.Store(&nodepoll.Members{
		Live: []identity.Node{{Name: "node2"}}, Dead: []identity.Node{{Name: "node3"}}, Unregistered: []string{"node4"},
	})
	f := mustGet[nodepoll.Followed](t)(east.nodes.Await(t.Context(), "west", records.Applied{}, 0))
	wantError(t, f.Err(), "2 of 3 nodes", "node2 ("+nodepoll.Unregistered, "node4 ("+nodepoll.Unregistered)
}

func TestConnectAvoidsANodeWithoutEtcd(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	store := east.Store.(*fake.Memory).Client()
	t.Cleanup(func() { store.Close() })
	node2 := newCluster(t, "east", 1, func(c *cluster) {
		c.Store = store
		c.authority = east.authority
	})
	store.Disconnect()
	token := mustGet[tokens.Token](t)(east.CreateToken(t.Context(), tokens.Options{}))
	token.Endpoints = []string{node2.endpoint}
	wantError(t, second(west.connect(token.String(), ConnectOptions{})), "its etcd is unavailable")
	token.Endpoints = []string{node2.endpoint, east.endpoint}
	must(t, second(west.connect(token.String(), ConnectOptions{})))
}

func TestDeletedPeeringOutlastsItsMark(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	east.newEpoch()
	declareBoth(east, west)
	converge(t, east, west)
	east.round()
	must(t, east.Store.Delete(t.Context(), declaredPrefix+"west"))
	east.undeclare("west")
	east.round()
	east.round()
	if east.state("west") != records.Connected {
		t.Fatal("a new cluster did not wait for its Peerings")
	}
	east.clock.set(restoreGrace + time.Second)
	east.round()
	if east.state("west") != "" {
		t.Error("the peer of a deleted Peering stays connected")
	}
}

func TestFormerPeersAreBounded(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	ctx := t.Context()
	for n := range peerstore.MaxIntents {
		i := peerstore.StoredIntent{Peer: fmt.Sprint("ci-", n)}
		i.Link.Set(intent.Link{State: intent.Disconnected}, east.Now())
		i.Seal = peerstore.SealOf(east.authority, i.Intent)
		must(t, east.Store.Put(ctx, peerstore.IntentPrefix+i.Peer, records.Encode(i)))
	}
	wantError(t, second(west.connect(east.token(tokens.Options{}), ConnectOptions{})), "peers forget")
	wantError(t, second(east.connect(west.token(tokens.Options{}), ConnectOptions{})), "peers forget")
	must(t, second(east.Decisions.Forget(ctx, "ci-0")))
	west.mustConnect(east)

	east.stop()
	east.clock.set(peerstore.IntentRetention + time.Hour)
	east.watchAccess(nil)
	testenv.Eventually(t, "only the forgotten peer expires", func() bool {
		all := east.Decisions.memory.All()
		return len(all) == peerstore.MaxIntents && all[0].Peer == "ci-1"
	})
	if got := fmt.Sprint(east.Decisions.Problems()); !strings.Contains(got, "such as ci-1, ") {
		t.Errorf("status reports %s", got)
	}
}
