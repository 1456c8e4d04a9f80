package clustermesh

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/lb"
)

// publishing returns an agent that publishes one service with two slices.
func publishing(t *testing.T, store kvstore.Store) *kube {
	t.Helper()
	k := newKube(t, "node1", store).start()
	k.apply(shop(true, true), shopPod(1, 5, "shop-a"), shopPod(1, 6, "shop-b"))
	close(k.synced)
	waitQuiescent()
	return k
}

// takeGossiped returns the updates gossiped since the last call, as KEY: ADDRESSES.
func (k *kube) takeGossiped() (updates []string, last identity.Version) {
	for {
		select {
		case n := <-k.told:
			what := "gone"
			if !n.Withdrawn {
				if err := n.check(); err != nil || n.Node != k.exporter.Node {
					k.t.Errorf("news %+v: %v", n, err)
				}
				what = describeEntry(k.t, kvstore.Entry{Key: n.Key, Value: n.Value})
			}
			if !n.Newer(last) {
				k.t.Errorf("%s is told with version %v after %v", n.Key, n.Version, last)
			}
			updates = append(updates, n.Key+": "+what)
			last = n.Version
		default:
			slices.Sort(updates)
			return updates, last
		}
	}
}

func (k *kube) wantHeard(when string, want ...string) (last identity.Version) {
	k.t.Helper()
	updates, last := k.takeGossiped()
	if !slices.Equal(updates, want) {
		k.t.Errorf("%s gossip was told %q, want %q", when, updates, want)
	}
	return last
}

// During an etcd outage each change is gossiped once, and etcd gets a newer
// version afterwards.
func TestGossipIsToldWhileTheStoreIsAway(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		client := store.Client()
		k := publishing(t, client)
		before := sliceIn(t, store, sliceTwo)
		k.wantHeard("while the store is there")
		client.Disconnect()
		k.apply(shopPod(2, 7, "shop-a"))
		waitQuiescent()
		told := k.wantHeard("of a new backend", sliceOne+": 10.1.1.5@node1 10.1.2.7@node2")
		if told.Incarnation != before.Incarnation || k.exporter.Settled(sliceOne) || !k.exporter.Settled(sliceTwo) {
			t.Errorf("told in the term %d, stored in %d; settled %v, %v",
				told.Incarnation, before.Incarnation, k.exporter.Settled(sliceOne), k.exporter.Settled(sliceTwo))
		}
		k.apply(without[lb.Backend]{shopPod(1, 6, "shop-b")})
		waitQuiescent()
		k.wantHeard("of a slice's last backend, which is gone", sliceTwo+": gone")
		k.apply(without[lb.Backend]{shopPod(2, 7, "shop-a")})
		waitQuiescent()
		told = k.wantHeard("when it is as it was", sliceOne+": 10.1.1.5@node1")
		waitQuiescent()
		k.wantHeard("when nothing changes")

		client.Reconnect()
		waitQuiescent()
		wantPublished(t, store, "when the store is back", map[string]string{
			shopKey: "service", sliceOne: "10.1.1.5@node1",
		})
		if s := sliceIn(t, store, sliceOne); !(identity.Version{Incarnation: s.Incarnation, Sequence: s.Sequence}).Newer(told) {
			t.Errorf("the store has version %d.%d, and gossip has %v: the store would be taken to be behind",
				s.Incarnation, s.Sequence, told)
		}
		if !k.exporter.Settled(sliceOne) || !k.exporter.Settled(sliceTwo) {
			t.Error("the store has it all, and gossip keeps it")
		}
	})
}

// leaseLosingStore is a store that can lose its held keys, as after an outage longer
// than their leases.
type leaseLosingStore struct {
	kvstore.Store
	lost chan struct{}
}

func (u *leaseLosingStore) Hold(
	ctx context.Context, key string, value []byte, ttl time.Duration,
) (*kvstore.Held, error) {
	held, err := u.Store.Hold(ctx, key, value, ttl)
	if err == nil {
		u.lost = make(chan struct{})
		held.Lost = u.lost
	}
	return held, err
}

// The leader keeps gossiping after its lease has expired, because no successor
// can be elected until etcd is back.
func TestGossipIsToldForAsLongAsTheStoreIsAway(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		client := store.Client()
		u := &leaseLosingStore{Store: client}
		k := publishing(t, u)
		before := sliceIn(t, store, sliceOne)
		client.Disconnect()
		waitQuiescent()
		close(u.lost)
		waitQuiescent()
		k.apply(shopPod(2, 7, "shop-a"))
		waitQuiescent()
		told := k.wantHeard("of a new backend", sliceOne+": 10.1.1.5@node1 10.1.2.7@node2")
		store.ExpireLeases()
		client.Reconnect()
		waitQuiescent()
		waitQuiescent()
		after := sliceIn(t, store, sliceOne)
		if len(after.Backends) != 2 || after.Incarnation <= before.Incarnation ||
			!(identity.Version{Incarnation: after.Incarnation, Sequence: after.Sequence}).Newer(told) {
			t.Errorf("the store has %+v, gossip %v", after, told)
		}
		if state := k.exporter.State(); !state.Self || state.LastError != "" {
			t.Errorf("state %+v", state)
		}
	})
}

// An earlier leader that was cut off from etcd has gossiped an update. The new
// leader must supersede it, or other nodes would keep it.
func TestAnotherAgentsNewsAreOverwritten(t *testing.T) {
	for name, heardFirst := range map[string]bool{
		"while this agent publishes": false, "before this agent was elected": true,
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := newEast(t)
				// The earlier leader's entries in etcd are correct and need no
				// rewrite.
				if err := store.Put(t.Context(), sliceOne, inTermOne(5, shopPod(1, 5, "shop-a"))); err != nil {
					t.Fatal(err)
				}
				if heardFirst {
					hung := leadership{Node: "node2", Term: 1}
					held, err := store.Hold(t.Context(), leaderKey, hung.encode(), leaderTTL)
					if err != nil {
						t.Fatal(err)
					}
					time.AfterFunc(time.Minute, func() { _ = held.Release(context.Background()) })
				}
				k := newKube(t, "node1", store.Client()).start()
				k.apply(shop(true, true), shopPod(1, 5, "shop-a"))
				close(k.synced)
				waitQuiescent()
				n := News{
					Node: "node2", Key: sliceOne, Incarnation: 1, Sequence: 99,
					Value: inTermOne(99, shopPod(1, 5, "shop-a"), shopPod(2, 66, "shop-a")),
				}
				k.follower.Offer(n)
				time.Sleep(2 * time.Minute)
				synctest.Wait()
				s := sliceIn(t, store, sliceOne)
				if len(s.Backends) != 1 ||
					!(identity.Version{Incarnation: s.Incarnation, Sequence: s.Sequence}).Newer(n.Version) {
					t.Errorf("the store has %+v, and gossip says %v", s, n.Version)
				}
				if !k.exporter.Settled(sliceOne) {
					t.Error("it still counts as news")
				}
			})
		})
	}
}

func inTermOne(sequence uint64, backends ...lb.Backend) []byte {
	s, err := lb.ClusterSlice(backends)
	if err != nil {
		panic(err)
	}
	s.Incarnation = 1
	s.Sequence = sequence
	return lb.EncodeSlice(s)
}

// Gossip carries only slices. Services are written once etcd is back.
func TestServicesAreNotTold(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		client := store.Client()
		k := publishing(t, client)
		client.Disconnect()
		cart := shop(true, true)
		cart.Name.Name = "cart"
		k.apply(cart)
		waitQuiescent()
		k.wantHeard("of a new service")
		client.Reconnect()
		waitQuiescent()
		if _, ok := exportedIn(t, store)[strings.Replace(shopKey, "shop", "cart", 1)]; !ok {
			t.Error("the new service is not in the store")
		}
	})
}

// txnDelayingStore delays transactions while it appears to be connected.
type txnDelayingStore struct {
	kvstore.Store
	delay atomic.Int64
}

func (s *txnDelayingStore) Txn(ctx context.Context, conditions []kvstore.Condition, ops []kvstore.Op) error {
	time.Sleep(time.Duration(s.delay.Load()))
	return s.Store.Txn(ctx, conditions, ops)
}

func TestStalledWriteIsGossiped(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := &txnDelayingStore{Store: newEast(t).Client()}
		k := publishing(t, store)
		store.delay.Store(int64(5 * time.Second))
		k.apply(shopPod(2, 7, "shop-a"), without[lb.Backend]{shopPod(1, 6, "shop-b")})
		time.Sleep(2 * time.Second)
		k.wantHeard("during the write", sliceOne+": 10.1.1.5@node1 10.1.2.7@node2", sliceTwo+": gone")
		store.delay.Store(0)
		waitQuiescent()
		if !k.exporter.Settled(sliceOne) || !k.exporter.Settled(sliceTwo) {
			t.Error("gossip keeps what etcd has")
		}
	})
}
