package clusterdrain

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/observe/api"
)

var (
	east = identity.ClusterInfo{
		Name: "east", ID: 1, Version: "v1",
		PodCIDRs:     []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")},
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.64.0/18")},
	}
	discard = slog.New(slog.DiscardHandler)
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newDrainer returns an agent of east that has restored its state from file.
func newDrainer(t *testing.T, store kvstore.Store, file string) *Drainer {
	d := &Drainer{
		Cluster: "east", Tables: tabletest.New(t), Store: store, File: file, Log: discard,
	}
	must(t, d.Restore())
	return d
}

// follow copies east's etcd to the tables of an agent in a cluster.
func follow(t *testing.T, tables *table.Tables, store kvstore.Store, self identity.ClusterInfo) {
	tabletest.Run(t, clustermesh.NewFollower(clustermesh.FollowerConfig{
		Cluster: "east", ID: 1, Self: identity.NodeName{Cluster: self.Name, Node: "node1"},
		Store: store, Tables: tables,
		Refusals: table.NewRefusals(), Claims: clustermesh.NewClaims(self), Log: discard,
	}).Run)
}

func drained(tables *table.Tables) bool {
	synctest.Wait()
	return tables.Drained(tables.DB.ReadTxn(), "east")
}

func TestDrainLastsUntilItIsUndone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		file := filepath.Join(t.TempDir(), "drain")
		announce := func() { must(t, store.Put(t.Context(), identity.ClusterKey, identity.EncodeCluster(east))) }
		announce()
		d := newDrainer(t, store, file)
		peer := tabletest.New(t)
		follow(t, d.Tables, store, east)
		follow(t, peer, store, identity.ClusterInfo{Name: "west", ID: 2})
		tabletest.Run(t, d.Run)
		set := func(on, wantChanged bool) {
			t.Helper()
			r, err := d.Set(t.Context(), "east", on)
			must(t, err)
			if r.Changed != wantChanged || drained(d.Tables) != on || drained(peer) != on {
				t.Errorf("Set(%v) = %+v; drained here: %v, in the peer: %v", on, r, drained(d.Tables), drained(peer))
			}
		}
		set(false, false)
		set(true, true)
		set(true, false)
		if !drained(newDrainer(t, store, file).Tables) {
			t.Error("a restarted agent does not know of the drain before it has read etcd")
		}
		stale := filepath.Join(t.TempDir(), "drain")
		must(t, os.Link(file, stale))

		store.Wipe()
		synctest.Wait()
		announce()
		time.Sleep(lostDrainDelay + time.Second)
		joined := newDrainer(t, store, filepath.Join(t.TempDir(), "drain"))
		follow(t, joined.Tables, store, east)
		if !drained(joined.Tables) || !drained(peer) {
			t.Errorf("after etcd lost its data: drained on a new node: %v, in the peer: %v",
				drained(joined.Tables), drained(peer))
		}

		set(false, true)
		if drained(newDrainer(t, store, file).Tables) {
			t.Error("a restarted agent restores a drain that was undone")
		}
		absent := newDrainer(t, store, stale)
		follow(t, absent.Tables, store, east)
		tabletest.Run(t, absent.Run)
		time.Sleep(2 * lostDrainDelay)
		if drained(absent.Tables) || drained(peer) {
			t.Error("a node that missed the undrain keeps the cluster drained")
		}
	})
}

// node is an agent of east that can be stopped, and started again on its file.
type node struct {
	*Drainer
	stop func()
}

func startNode(t *testing.T, store *fake.Memory, file string) node {
	client := store.Client()
	d := newDrainer(t, client, file)
	follow(t, d.Tables, client, east)
	tabletest.Run(t, d.Run)
	synctest.Wait()
	return node{d, func() { synctest.Wait(); d.Store.(*fake.Memory).Disconnect() }}
}

func TestUndoneDrainSurvivesALossOfEtcd(t *testing.T) {
	for name, head := range map[string]time.Duration{"together": 0, "the stale node first": time.Minute} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := fake.NewMemory()
				dir := t.TempDir()
				announce := func() { must(t, store.Put(t.Context(), identity.ClusterKey, identity.EncodeCluster(east))) }
				announce()
				current := startNode(t, store, dir+"/current")
				stale := startNode(t, store, dir+"/stale")

				// A node whose clock is ahead drains the cluster.
				stale.Now = func() time.Time { return time.Now().Add(time.Hour) }
				_, err := stale.Set(t.Context(), "east", true)
				must(t, err)
				stale.stop()
				_, err = current.Set(t.Context(), "east", false)
				must(t, err)
				current.stop()

				store.Wipe()
				announce()
				peer := tabletest.New(t)
				follow(t, peer, store, identity.ClusterInfo{Name: "west", ID: 2})
				stale = startNode(t, store, stale.File)
				time.Sleep(head)
				current = startNode(t, store, current.File)
				time.Sleep(time.Second)

				for range 3 {
					if drained(current.Tables) || drained(stale.Tables) || drained(peer) {
						t.Fatalf("drained on the current node: %v, the stale one: %v, in the peer: %v",
							drained(current.Tables), drained(stale.Tables), drained(peer))
					}
					time.Sleep(lostDrainDelay)
				}
			})
		})
	}
}

func TestRejectedDrainChangesNothing(t *testing.T) {
	store := fake.NewMemory()
	d := newDrainer(t, store, filepath.Join(t.TempDir(), "drain"))
	if _, err := d.Set(t.Context(), "west", true); err == nil ||
		!strings.Contains(err.Error(), "this agent is in cluster east") {
		t.Errorf("draining another cluster: %v", err)
	}
	store.Fail(kvstore.ErrUnavailable)
	if _, err := d.Set(t.Context(), "east", true); err == nil ||
		!strings.Contains(err.Error(), "etcd of cluster east") {
		t.Errorf("without etcd: %v", err)
	}
	store.Fail(nil)
	if _, err := store.Get(t.Context(), d.key()); !errors.Is(err, kvstore.ErrNotFound) {
		t.Errorf("the entry exists: %v", err)
	}
	if _, err := identity.DecodeDrain(d.key(), identity.EncodeDrain(identity.Drain{
		Cluster: "west", Drained: true, Since: time.Now(),
	})); err == nil {
		t.Error("east's etcd can drain west")
	}
}

func TestResultNamesWhatDoesNotMove(t *testing.T) {
	d := newDrainer(t, fake.NewMemory(), filepath.Join(t.TempDir(), "drain"))
	for name, remote := range map[string]lb.Target{
		"moves": {}, "dead": {NodeDown: true}, "drained": {Drained: true}, "private": {},
	} {
		service := tabletest.Shop("east", 1, "100.64.64.1", func(s *lb.Service) {
			s.Name.Name = name
			s.Global = name != "private"
		})
		port := lb.PortKey{Service: service.Name, Port: "80", Protocol: l4.TCP}
		remote.TargetKey = lb.TargetKey{Port: port, Address: netip.MustParseAddr("10.2.1.5"), Number: 80}
		tabletest.Put(t, d.Tables, d.Tables.Services, service)
		tabletest.Put(t, d.Tables, d.Tables.Targets,
			remote,
			lb.Target{
				Port: port, Address: netip.MustParseAddr("10.1.1.5"), Number: 80, Local: true,
			})
	}
	want := &api.ClusterDrainResult{
		Cluster: "east", Services: 3, Remaining: []string{"default/dead", "default/drained"},
		UnreachablePeers: []string{"far"},
	}
	got := d.describe()
	got.UnreachablePeers = unreachable([]api.Peer{{Name: "near", State: "connected"}, {Name: "far", State: "not connected"}})
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
