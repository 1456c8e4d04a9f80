package clustermesh

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/kvstore"
)

// vpcAgent is the control plane of one of west's nodes, wired as in the agent.
type vpcAgent struct {
	*mesh
	taken chan struct{}
	stop  func()
}

func startVPCAgent(t *testing.T, server *etcdServer, node identity.Node, pods ...identity.Endpoint) *vpcAgent {
	a := &vpcAgent{
		mesh: &mesh{t: t, tables: tabletest.New(t), refusals: table.NewRefusals()}, taken: make(chan struct{}, 1),
	}
	info := inVPC("west", 2)
	store := server.open(t, nil)
	log := slog.New(slog.DiscardHandler)
	own, err := NewOwn(OwnConfig{Tables: a.tables, Node: node, Cluster: info, Log: log})
	if err != nil {
		t.Fatal(err)
	}
	tabletest.Put(t, a.tables, a.tables.Endpoints, pods...)
	ctx, cancel := context.WithCancel(t.Context())
	a.follower = NewFollower(FollowerConfig{
		Cluster: "west", ID: 2, Self: node.NodeName(), Store: store, Tables: a.tables, Refusals: a.refusals,
		Claims: NewClaims(info), Log: log,
		Own:      func(keys []string, complete bool) { own.Own(ctx, keys, complete) },
		Disputed: func(keys []string) { own.Disputed(ctx, keys) },
		Changed: func() {
			if stored := a.follower.State().Info; stored != nil {
				own.SetRanges(ctx, stored.PodCIDRs)
			}
		},
	})
	publisher := &Publisher{Store: store, Node: node, NumberTaken: sync.OnceFunc(func() { close(a.taken) })}
	publish := reconcile.New("publications", a.tables, a.tables.Publications, publisher, func(identity.ClusterID) bool {
		return false
	}, log)
	var tasks errgroup.Group
	for _, run := range []func(context.Context) error{own.Run, a.follower.Run, publish.Run} {
		tasks.Go(func() error { return run(ctx) })
	}
	a.stop = sync.OnceFunc(func() {
		cancel()
		if err := errors.Join(tasks.Wait(), store.Close()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(a.stop)
	return a
}

func vpcPod(name, ip string, claimed uint64) identity.Endpoint {
	return identity.Endpoint{
		Namespace: "default", Name: name, Identity: identity.Compose(2, 300), Address: netip.MustParseAddr(ip),
		Claimed: claimed,
	}
}

func (a *vpcAgent) routes(ip, node string) {
	a.t.Helper()
	tabletest.Eventually(a.t, ip+" is routed to "+node, func() bool { return a.ownerOf(ip) == node })
}

func TestClaimsAndRangesInEtcd(t *testing.T) {
	server := startEtcd(t)
	store := server.open(t, nil)
	stored := func(key string) (e kvstore.Entry) {
		e, _ = store.Get(t.Context(), key)
		return e
	}
	ranges := func() []netip.Prefix {
		info, _ := identity.DecodeCluster(identity.ClusterKey, stored(identity.ClusterKey).Value)
		return info.PodCIDRs
	}
	old := vpcPod("old", "10.0.1.7", 1)
	one := startVPCAgent(t, server, numbered(1), old)
	two := startVPCAgent(t, server, numbered(2), vpcPod("a", "10.8.1.7", 1))
	three := startVPCAgent(t, server, numbered(3), vpcPod("b", "10.9.1.7", 1))
	three.routes("10.0.1.7", "node1")
	three.routes("10.8.1.7", "node2")
	two.routes("10.9.1.7", "node3")
	discovered := ranges()
	if len(discovered) != 3 {
		t.Fatalf("three nodes added a range each, and etcd has %v", discovered)
	}

	// The address moves while node1's agent is stopped. It restarts with the
	// stale pod, and writes its claim at a later revision.
	one.stop()
	tabletest.Put(t, two.tables, two.tables.Endpoints, vpcPod("new", "10.0.1.7", 2))
	three.routes("10.0.1.7", "node2")
	back := numbered(1)
	back.Incarnation++
	one = startVPCAgent(t, server, back, old)
	tabletest.Eventually(t, "node3 has the rewritten claim", func() bool {
		claims := three.tables.ClaimsTo(three.tables.DB.ReadTxn(), "west", old.Address)
		return slices.ContainsFunc(claims, func(c identity.Address) bool { return c.Incarnation == back.Incarnation })
	})
	one.routes("10.0.1.7", "node2")
	if three.ownerOf("10.0.1.7") != "node2" {
		t.Error("the stale claim won")
	}
	lost := LostClaims(one.tables, back.NodeName())
	if len(lost) != 1 || !strings.Contains(lost[0].Message(), "default/old") ||
		len(LostClaims(two.tables, identity.NodeName{Cluster: "west", Node: "node2"})) > 0 {
		t.Errorf("node1 reports %q", lost)
	}
	tabletest.Remove(t, one.tables, one.tables.Endpoints, old.ID())
	tabletest.Eventually(t, "node3 has one claim", func() bool {
		return len(three.tables.ClaimsTo(three.tables.DB.ReadTxn(), "west", old.Address)) == 1
	})
	if three.ownerOf("10.0.1.7") != "node2" {
		t.Error("withdrawing the stale claim removed the current one")
	}

	twin := numbered(4)
	twin.Number = 2
	four := startVPCAgent(t, server, twin)
	<-four.taken
	four.stop()
	if stored(identity.NodeKey("west", "node4")).Revision != 0 {
		t.Error("a node was published with another node's number")
	}

	// Peers' aliases depend on the ranges, including one that has no pods now.
	tabletest.Remove(t, three.tables, three.tables.Endpoints, "default/b")
	server.kill()
	server.wipe(t)
	server.start(t)
	tabletest.Eventually(t, "etcd has the ranges, numbers and claims again", func() bool {
		return slices.Equal(ranges(), discovered) && stored(identity.NumberKey("west", 3)).Revision != 0 &&
			stored(identity.ClaimKey("west", "node2", old.Address)).Revision != 0
	})
}

func TestFreeNumber(t *testing.T) {
	var reserved []kvstore.Entry
	for n := uint16(1); n <= identity.MaxNodeNumber; n++ {
		reserved = append(reserved, kvstore.Entry{Key: identity.NumberKey("west", n)})
	}
	if n, err := FreeNumber("west", reserved); err == nil {
		t.Errorf("got %d although all are reserved", n)
	}
	if n, err := FreeNumber("west", slices.Delete(reserved, 6, 7)); n != 7 {
		t.Errorf("got %d (%v), want the only free number, 7", n, err)
	}
}
