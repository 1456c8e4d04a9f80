package clustermesh

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/kvstore/fake"
	"causeway/kvstore/journal"
	"causeway/lb"
)

// restarts is an agent of east that watches west, and that can be restarted.
type restarts struct {
	*mesh
	dir    string
	run    uint64
	claims *Claims
	stop   func()
	// client is the current run's connection to west.
	client           *fake.Memory
	synced, restored atomic.Bool
}

// newRestarts starts an agent that reads two nodes, each with a pod.
func newRestarts(t *testing.T) *restarts {
	r := &restarts{mesh: &mesh{t: t, west: fake.NewMemory()}, dir: t.TempDir(), stop: func() {}}
	t.Cleanup(func() { r.stop() })
	r.putCluster()
	r.putNode(node("node1", "172.29.2.11", "10.2.1.0/24"))
	r.putNode(node("node2", "172.29.2.12", "10.2.2.0/24"))
	r.putAddress(podAt("10.2.1.5", "node1"))
	r.putAddress(podAt("10.2.2.5", "node2"))
	r.restart(true)
	return r
}

func podAt(ip, node string) identity.Address { return address(ip, node, identity.Compose(2, 300)) }

// restart starts another run with empty tables, and lets a second pass.
func (r *restarts) restart(reachable bool) {
	r.t.Helper()
	synctest.Wait()
	r.stop()
	log := slog.New(slog.DiscardHandler)
	r.run++
	dir, err := journal.OpenDir(r.dir, journal.Run{Incarnation: r.run}, r.run-1, log)
	if err != nil {
		r.t.Fatal(err)
	}
	r.tables, r.refusals, r.client = tabletest.New(r.t), table.NewRefusals(), r.west.Client()
	if !reachable {
		r.client.Disconnect()
	}
	if r.claims == nil {
		r.claims = NewClaims(identity.ClusterInfo{Name: "east", ID: 1, PodCIDRs: prefixes("10.1.0.0/16")})
	}
	r.synced.Store(false)
	r.restored.Store(false)
	r.follower = NewFollower(FollowerConfig{
		Cluster: "west", ID: 2, Self: identity.NodeName{Cluster: "east", Node: "node1"},
		Store: r.client, Tables: r.tables, Refusals: r.refusals, Claims: r.claims, Log: log,
		Journal: dir.Open("west", ""),
		Synced:  func() { r.synced.Store(true) }, Restored: func() { r.restored.Store(true) },
	})
	r.claims = nil
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- r.follower.Run(ctx) }()
	r.stop = func() {
		cancel()
		<-done
	}
	time.Sleep(time.Second)
}

// expect checks the pods' addresses in the tables.
func (r *restarts) expect(when string, want ...string) {
	r.t.Helper()
	synctest.Wait()
	var got []string
	for a := range r.tables.Addresses.Objects(r.tables.DB.ReadTxn()) {
		if a.Endpoint != "" {
			got = append(got, a.Prefix.Addr().String())
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		r.t.Fatalf("%s: pods %v, want %v; rejected: %+v", when, got, want, r.refusals.List())
	}
}

func (r *restarts) deleteAddress(ip string) {
	if err := r.west.Delete(r.t.Context(), identity.AddressKey("west", netip.MustParseAddr(ip))); err != nil {
		r.t.Fatal(err)
	}
}

func (r *restarts) gossip(a identity.Address, withdrawn bool) {
	n := News{Node: a.Node, Key: identity.AddressKey("west", a.Prefix.Addr()), Version: a.Version, Withdrawn: withdrawn}
	if !withdrawn {
		n.Value = identity.EncodeAddress(a)
	}
	r.follower.Offer(n)
}

func TestARestartWithoutEtcdUsesTheLastKnownState(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		r.putAddress(podAt("10.2.1.6", "node1"))
		r.deleteAddress("10.2.1.5")
		for range 2 {
			r.restart(false)
			r.expect("without etcd", "10.2.1.6", "10.2.2.5")
		}
		time.Sleep(time.Hour)
		if s := r.follower.State(); !s.Restored || s.Synced || !r.restored.Load() || r.synced.Load() {
			t.Errorf("the restored state must not count as synced: %+v", s)
		}

		r.deleteAddress("10.2.2.5")
		if err := r.west.Delete(t.Context(), identity.NodeKey("west", "node2")); err != nil {
			t.Fatal(err)
		}
		r.putAddress(podAt("10.2.1.7", "node1"))
		r.client.Reconnect()
		r.expect("after the first listing", "10.2.1.6", "10.2.1.7")
		if n := r.tables.Nodes.NumObjects(r.tables.DB.ReadTxn()); n != 1 {
			t.Errorf("%d nodes, want 1", n)
		}
		if s := r.follower.State(); s.Restored || !r.synced.Load() || s.Held > 0 {
			t.Errorf("after the first listing: %+v", s)
		}
		r.restart(false)
		r.expect("after the next restart", "10.2.1.6", "10.2.1.7")
	})
}

func TestARestartWithEtcdRestoresNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		r.client.Disconnect()
		r.deleteAddress("10.2.1.5")
		r.restart(true)
		time.Sleep(time.Minute)
		if r.restored.Load() {
			t.Error("the saved entries were applied although etcd responded")
		}
		r.restart(false)
		r.expect("after the next restart", "10.2.2.5")
	})
}

func TestEveryKindOfRowIsRestored(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		service := lb.Service{
			Cluster: "west", ClusterID: 2, Name: lb.Name{Namespace: "default", Name: "shop"}, Global: true, Shared: true,
			Affinity: lb.AffinityNone, ClusterIPs: []netip.Addr{netip.MustParseAddr("100.64.128.9")},
			Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 80, TargetPort: 8080}},
		}
		r.put(lb.ServiceKey("west", service.Name), lb.EncodeService(service))
		slice := lb.Slice{
			Cluster: "west", ClusterID: 2, Service: service.Name, Slice: "node1", Node: "node1", Incarnation: 1,
			Sequence: 2, Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 8080}},
			Backends: []lb.SliceBackend{{Address: netip.MustParseAddr("10.2.1.5"), Endpoint: "default/pod"}},
		}
		r.put(slice.Key(), lb.EncodeSlice(slice))
		r.put(identity.DrainKey("west"),
			identity.EncodeDrain(identity.Drain{Cluster: "west", Drained: true, Since: time.Now()}))
		r.put(identity.IDsPrefix("west")+"131372", []byte(`{"id":131372,"labels":{"`+identity.NamespaceLabel+`":"a"}}`))
		// Neither an older nor an invalid update replaces the saved entry.
		synctest.Wait()
		slice.Sequence = 1
		slice.Backends[0].Address = netip.MustParseAddr("10.2.1.99")
		r.put(slice.Key(), lb.EncodeSlice(slice))
		r.put(identity.NodeKey("west", "node1"), []byte("invalid"))
		// A Service that is no longer global is not saved at all.
		service.Name.Name = "private"
		r.put(lb.ServiceKey("west", service.Name), lb.EncodeService(service))
		synctest.Wait()
		service.Global = false
		service.Shared = false
		r.put(lb.ServiceKey("west", service.Name), lb.EncodeService(service))

		r.restart(false)
		tb := r.tables
		txn := r.tables.DB.ReadTxn()
		got := []int{
			tb.Nodes.NumObjects(txn), tb.Services.NumObjects(txn), tb.Identities.NumObjects(txn),
			tb.Drains.NumObjects(txn),
		}
		if !slices.Equal(got, []int{2, 1, 1, 1}) {
			t.Errorf("nodes, services, identities and drains: %v", got)
		}
		if b := tb.BackendsOf(txn, slice.Service); len(b) != 1 || b[0].Address.String() != "10.2.1.5" {
			t.Errorf("backends: %+v", b)
		}
	})
}

func TestRestoredEntriesAreValidatedAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		r.claims = NewClaims(identity.ClusterInfo{Name: "east", ID: 1, PodCIDRs: prefixes("10.2.0.0/16")})
		r.restart(false)
		r.expect("in a CIDR that is now the local cluster's")
		if r.restored.Load() || r.follower.State().Restored {
			t.Error("a rejected state counts as restored")
		}
	})
}

func TestADamagedJournalOnlyWaitsForEtcd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		file := filepath.Join(r.dir, "west")
		data, err := os.ReadFile(file)
		if err == nil {
			err = os.WriteFile(file, []byte(strings.ReplaceAll(string(data), "10.2.2.5", "10.2.2.6")), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		r.restart(false)
		r.expect("without etcd")
		r.client.Reconnect()
		r.expect("with etcd", "10.2.1.5", "10.2.2.5")
		r.restart(false)
		r.expect("after the next restart", "10.2.1.5", "10.2.2.5")
	})
}

func TestGossipUpdatesSurviveARestartAndAnOlderListing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		r.client.Disconnect()
		r.gossip(podAt("10.2.1.5", "node1"), true)
		stored := podAt("10.2.1.6", "node1")
		repeated := podAt("10.2.1.7", "node1")
		withdrawn := podAt("10.2.1.8", "node1")
		for _, a := range []identity.Address{stored, repeated, withdrawn} {
			r.gossip(a, false)
		}
		r.restart(false)
		r.expect("without etcd", "10.2.1.6", "10.2.1.7", "10.2.1.8", "10.2.2.5")
		r.client.Reconnect()
		r.expect("before node1 has written to etcd", "10.2.1.6", "10.2.1.7", "10.2.1.8", "10.2.2.5")

		r.deleteAddress("10.2.1.5")
		r.putAddress(stored)
		r.gossip(repeated, false)
		time.Sleep(orphanGrace + waitGrace)
		r.expect("with one withdrawn while the agent was down", "10.2.1.6", "10.2.1.7", "10.2.2.5")
	})
}

func TestRestoredEntriesOutliveAnEtcdThatReturnsWithoutThem(t *testing.T) {
	for what, refill := range map[string]func(*restarts){
		"empty":            func(*restarts) {},
		"partly rewritten": func(r *restarts) { r.putCluster() },
		"another cluster's": func(r *restarts) {
			for range 10 { // past the saved revision
				r.put(identity.ClusterKey, identity.EncodeCluster(identity.ClusterInfo{
					Name: "north", ID: 3, PodCIDRs: prefixes("10.3.0.0/16"), ServiceCIDRs: prefixes("100.64.192.0/18"),
					Version: "1",
				}))
			}
		},
	} {
		bubble.Test(t, func(t *testing.T) {
			r := newRestarts(t)
			r.restart(false)
			r.west.Wipe()
			refill(r)
			r.client.Reconnect()
			r.expect(what, "10.2.1.5", "10.2.2.5")
			if held := r.follower.State().Held; held < 4 {
				t.Errorf("%s: %d entries are reported as lost", what, held)
			}
		})
	}
}

func TestLostEntriesOutliveRestarts(t *testing.T) {
	for _, sawTheLoss := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			r := newRestarts(t)
			if !sawTheLoss {
				r.client.Disconnect()
			}
			r.west.Wipe()
			synctest.Wait()
			r.putCluster()
			for range 2 {
				r.restart(true)
				r.expect("after a restart", "10.2.1.5", "10.2.2.5")
				if held := r.follower.State().Held; held != 4 {
					t.Errorf("%d entries are reported as lost, want 4", held)
				}
			}

			r.putAddress(podAt("10.2.1.5", "node1"))
			synctest.Wait()
			r.client.Disconnect()
			r.deleteAddress("10.2.1.5")
			r.restart(true)
			r.expect("after a deletion that the agent has missed", "10.2.2.5")

			time.Sleep(orphanLease + time.Minute)
			r.restart(true)
			r.expect("after the nodes' leases")
			if r.restored.Load() {
				t.Error("the state was restored, although nothing is lost")
			}
		})
	}
}

func TestAnIncompleteStateIsNotRestored(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		r.client.Disconnect()
		r.west.Wipe()
		r.dir = t.TempDir()
		r.restart(true)
		r.putCluster() // the nodes have yet to publish
		r.restart(false)
		if r.restored.Load() {
			t.Error("a state that had never synced was restored")
		}
	})
}

func TestANodeWithNothingToProtectDoesNotWaitForAnEmptyEtcd(t *testing.T) {
	m := stopped(t)
	synced := false
	m.follower.Fresh = true
	m.follower.Synced = func() { synced = true }
	m.apply(1, true)
	if synced {
		t.Error("synced without the cluster entry")
	}
	m.apply(2, false, clusterEvent())
	if !synced {
		t.Error("not synced with the cluster entry")
	}
}
