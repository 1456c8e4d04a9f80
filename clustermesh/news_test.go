package clustermesh

import (
	"context"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/kvstore/fake"
	"causeway/lb"
)

// gossip applies a gossip update that writes or withdraws an address.
func (m *mesh) gossip(a identity.Address, withdrawn bool) {
	n := News{Node: a.Node, Key: identity.AddressKey("west", a.Prefix.Addr()), Version: a.Version, Withdrawn: withdrawn}
	if !withdrawn {
		n.Value = identity.EncodeAddress(a)
	}
	m.follower.Offer(n)
	m.follower.applyGossip(time.Now())
}

// syncedMesh returns a mesh whose follower has synced with a store of two nodes.
func syncedMesh(t *testing.T) *mesh {
	m := stopped(t)
	m.west = fake.NewMemory()
	t.Cleanup(func() { m.west.Close() })
	m.follower.Store = m.west
	m.apply(5, true, clusterEvent(), nodeEvent(node("node1", "172.29.2.11", "10.2.1.0/24")),
		nodeEvent(node("node2", "172.29.2.12", "10.2.2.0/24")))
	return m
}

func version(a identity.Address, sequence uint64) identity.Address {
	a.Sequence = sequence
	return a
}

// Gossip and etcd deliver the same entries in any order. The newest version
// wins, nothing is duplicated, and no deleted entry returns.
func TestNewsAndStore(t *testing.T) {
	pod := address("10.2.1.5", "node1", identity.Compose(2, 300))
	key := identity.AddressKey("west", pod.Prefix.Addr())
	store := func(s uint64) func(*mesh) { return func(m *mesh) { m.apply(9, false, addressEvent(version(pod, s))) } }
	deleted := func(m *mesh) { m.apply(9, false, deleteEvent(key)) }
	hears := func(s uint64) func(*mesh) { return func(m *mesh) { m.gossip(version(pod, s), false) } }
	withdrawn := func(s uint64) func(*mesh) { return func(m *mesh) { m.gossip(version(pod, s), true) } }
	for _, c := range []struct {
		name  string
		steps []func(*mesh)
		want  uint64 // sequence in the table, or 0 if there is no row
	}{
		{"gossip alone", []func(*mesh){hears(5)}, 5},
		{"gossip first, the store after", []func(*mesh){hears(5), store(5)}, 5},
		{"the store first, gossip after", []func(*mesh){store(5), hears(5)}, 5},
		{"old news", []func(*mesh){store(7), hears(5)}, 7},
		{"the store is behind", []func(*mesh){hears(7), store(5)}, 7},
		{"withdrawn by gossip before the store knows", []func(*mesh){store(5), withdrawn(5)}, 0},
		{"and the store says the old thing again", []func(*mesh){store(5), withdrawn(5), store(5)}, 0},
		{"and the store agrees", []func(*mesh){store(5), withdrawn(5), deleted}, 0},
		{"and then it is there anew", []func(*mesh){store(5), withdrawn(5), deleted, store(6)}, 6},
		{"late news of what the store has deleted", []func(*mesh){store(5), deleted, hears(5)}, 0},
		{"late news of an older one that was deleted", []func(*mesh){store(5), deleted, hears(4)}, 0},
		{"newer news after a deletion", []func(*mesh){store(5), deleted, hears(6)}, 6},
		{"deleted and made anew: gossip is ahead of both", []func(*mesh){store(5), hears(7), deleted}, 7},
		{"and the store follows", []func(*mesh){store(5), hears(7), deleted, store(7)}, 7},
		{"and deletes that too", []func(*mesh){store(5), hears(7), deleted, store(7), deleted}, 0},
		{"a late withdrawal of an older one", []func(*mesh){store(7), withdrawn(5)}, 7},
		{"a withdrawal that comes before what it withdraws", []func(*mesh){withdrawn(5), hears(5)}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := syncedMesh(t)
			for _, step := range c.steps {
				step(m)
			}
			row, _, ok := m.tables.Addresses.Get(m.tables.DB.ReadTxn(), m.tables.Addresses.ByKey("west/10.2.1.5/32"))
			switch {
			case ok != (c.want > 0):
				t.Errorf("the address is there: %v", ok)
			case ok && row.Object.Sequence != c.want:
				t.Errorf("it has sequence %d, want %d", row.Object.Sequence, c.want)
			}
			if list := m.refusals.List(); len(list) > 0 {
				t.Errorf("refused: %+v", list)
			}
		})
	}
}

// Known and Settled determine how long gossip retains an update.
func TestNewsAreKeptUntilTheStoreHasThem(t *testing.T) {
	m := syncedMesh(t)
	pod := address("10.2.1.5", "node1", identity.Compose(2, 300))
	key := identity.AddressKey("west", pod.Prefix.Addr())
	if known, _ := m.follower.Known(key, pod.Version, false); known {
		t.Error("known before it was told")
	}
	m.gossip(pod, false)
	if known, _ := m.follower.Known(key, pod.Version, false); !known || m.follower.Settled(key) {
		t.Error("gossip has brought it, and the store has not")
	}
	m.apply(9, false, addressEvent(pod))
	if !m.follower.Settled(key) {
		t.Error("the store has it")
	}
	m.apply(10, false, deleteEvent(key))
	if known, gone := m.follower.Known(key, pod.Version, false); !known || !gone {
		t.Error("it was deleted, and is told again as if it were new")
	}
}

// A node may gossip only its own entries, by both key and value.
func TestNewsOfOthersAreRefused(t *testing.T) {
	m := syncedMesh(t)
	pod := address("10.2.1.5", "node1", identity.Compose(2, 300))
	m.apply(9, false, addressEvent(pod))
	key := identity.AddressKey("west", pod.Prefix.Addr())
	liar := func(n News) {
		n.Node = "node2"
		n.Key = key
		n.Version = identity.Version{Incarnation: 9, Sequence: 9}
		m.follower.Offer(n)
		m.follower.applyGossip(time.Now())
	}
	liar(News{Withdrawn: true})
	liar(News{Value: identity.EncodeAddress(version(pod, 9))})
	liar(News{Value: []byte("nonsense")})
	row, _, ok := m.tables.Addresses.Get(m.tables.DB.ReadTxn(), m.tables.Addresses.ByKey("west/10.2.1.5/32"))
	if !ok || row.Object.Sequence != 1 {
		t.Errorf("a liar's word counted: %v %+v", ok, row)
	}
	if list := m.refusals.List(); len(list) != 1 || !strings.Contains(list[0].Reason, "via gossip") {
		t.Errorf("refusals %+v", list)
	}
}

// Entries that never reached etcd are removed with the node that gossiped them.
func TestNewsGoWithTheirNode(t *testing.T) {
	m := syncedMesh(t)
	m.gossip(address("10.2.1.5", "node1", identity.Compose(2, 300)), false)
	m.apply(9, false, deleteEvent(identity.NodeKey("west", "node1")))
	if _, _, ok := m.tables.Addresses.Get(m.tables.DB.ReadTxn(), m.tables.Addresses.ByKey("west/10.2.1.5/32")); ok {
		t.Error("the address of a node that is gone remains")
	}
}

// Backends are added and removed with their slice.
func TestSlicesByGossip(t *testing.T) {
	m := syncedMesh(t)
	slice := lb.Slice{
		Cluster: "west", ClusterID: 2, Service: lb.Name{Namespace: "web", Name: "shop"}, Slice: "node1", Node: "node1",
		Incarnation: 1, Sequence: 3,
		Ports:    []lb.BackendPort{{Protocol: l4.TCP, Port: 8080}},
		Backends: []lb.SliceBackend{{Address: address("10.2.1.5", "", 0).Prefix.Addr()}},
	}
	tell := func(withdrawn bool) {
		n := News{
			Node: "node1", Key: slice.Key(), Incarnation: 1, Sequence: slice.Sequence,
			Withdrawn: withdrawn,
		}
		if !withdrawn {
			n.Value = lb.EncodeSlice(slice)
		}
		m.follower.Offer(n)
		m.follower.applyGossip(time.Now())
	}
	count := func() int { return len(m.tables.BackendsOf(m.tables.DB.ReadTxn(), slice.Service)) }
	tell(false)
	if count() != 1 {
		t.Errorf("%d backends: %+v", count(), m.refusals.List())
	}
	m.apply(9, false, putEvent(slice.Key(), lb.EncodeSlice(slice)))
	if count() != 1 || !m.follower.Settled(slice.Key()) {
		t.Errorf("%d backends after the store has it too", count())
	}
	tell(true)
	if count() != 0 {
		t.Errorf("%d backends of a slice that is gone", count())
	}
}

// The Run goroutine applies offered updates.
func TestOfferReachesTheLoop(t *testing.T) {
	m := newMesh(t)
	m.putCluster()
	m.putNode(node("node1", "172.29.2.11", "10.2.1.0/24"))
	pod := address("10.2.1.5", "node1", identity.Compose(2, 300))
	m.follower.Offer(News{
		Node: "node1", Key: identity.AddressKey("west", pod.Prefix.Addr()), Version: pod.Version,
		Value: identity.EncodeAddress(pod),
	})
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for ctx.Err() == nil {
		_, changed := m.tables.Addresses.AllWatch(m.tables.DB.ReadTxn())
		if m.hasAddress(m.tables.DB.ReadTxn(), "10.2.1.5") {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	t.Error("the address never came")
}
