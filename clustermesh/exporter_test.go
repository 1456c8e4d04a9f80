package clustermesh

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/fake"
	"causeway/kvstore/journal"
	"causeway/lb"
)

// kube is the exporting part of an agent in the Kubernetes cluster "east".
type kube struct {
	journal  *journal.Journal
	t        testing.TB
	tables   *table.Tables
	store    kvstore.Store
	exporter *Exporter
	follower *Follower
	synced   chan struct{}
	told     chan News
	stop     context.CancelFunc
	done     chan error
}

var eastInfo = identity.ClusterInfo{
	Name: "east", ID: 1, PodCIDRs: prefixes("10.1.0.0/16"), ServiceCIDRs: prefixes("100.64.64.0/18"), Version: "1",
}

// newKube returns an unstarted agent with two nodes in its tables.
func newKube(t testing.TB, node string, store kvstore.Store) *kube {
	t.Helper()
	k := &kube{t: t, store: store, synced: make(chan struct{}), told: make(chan News, 1000)}
	var err error
	if k.tables, err = table.NewTables(); err != nil {
		t.Fatal(err)
	}
	k.exporter = NewExporter(ExporterConfig{
		Cluster: eastInfo, Node: node, Store: store, Tables: k.tables, Synced: k.synced,
		Tell: func(n News) { k.told <- n }, Log: slog.New(slog.DiscardHandler),
	})
	txn := k.tables.DB.WriteTxn(k.tables.Nodes)
	for i, name := range []string{"node1", "node2"} {
		n := identity.Node{
			Cluster: "east", ClusterID: 1, Name: name, Address: netip.AddrFrom4([4]byte{172, 29, 1, byte(11 + i)}),
			PodCIDRs: prefixes(fmt.Sprintf("10.1.%d.0/24", i+1)),
		}
		if _, err := table.Put(txn, k.tables.Nodes, n, table.Equal); err != nil {
			t.Fatal(err)
		}
	}
	txn.Commit()
	return k
}

// start runs the exporter, and the follower that passes it the etcd events for
// its keys.
func (k *kube) start() *kube {
	ctx, stop := context.WithCancel(context.Background())
	k.stop = stop
	k.done = make(chan error, 2)
	k.follower = NewFollower(FollowerConfig{
		Cluster: "east", ID: 1, Self: identity.NodeName{Cluster: "east", Node: k.exporter.Node}, Store: k.store,
		Tables: k.tables, Refusals: table.NewRefusals(), Journal: k.journal,
		Claims: NewClaims(eastInfo), Exported: k.exporter.Observe, Log: slog.New(slog.DiscardHandler),
	})
	go func() { k.done <- k.exporter.Run(ctx) }()
	go func() { k.done <- k.follower.Run(ctx) }()
	k.t.Cleanup(k.end)
	return k
}

// end stops the agent gracefully.
func (k *kube) end() {
	k.stop()
	for range cap(k.done) {
		if err := <-k.done; err != nil {
			k.t.Error(err)
		}
	}
	k.done = make(chan error)
}

func shop(global, shared bool) lb.Service {
	return lb.Service{
		Cluster: "east", ClusterID: 1, Name: lb.Name{Namespace: "web", Name: "shop"}, Global: global, Shared: shared,
		Affinity:   lb.AffinityNone,
		ClusterIPs: []netip.Addr{netip.MustParseAddr("100.64.64.10")},
		Ports:      []lb.ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, TargetPort: 8080, NodePort: 30080}},
	}
}

// shopPod returns a backend of the shop on node 1 or 2.
func shopPod(node, number int, slice string) lb.Backend {
	return lb.Backend{
		Cluster: "east", ClusterID: 1, Service: shop(true, true).Name,
		Address: netip.AddrFrom4([4]byte{10, 1, byte(node), byte(number)}), Node: fmt.Sprintf("node%d", node),
		Endpoint: fmt.Sprintf("web/shop-%d-%d", node, number),
		Ports:    []lb.BackendPort{{Name: "http", Protocol: l4.TCP, Port: 8080}}, Slice: slice,
	}
}

// apply writes rows in one transaction, as the Kubernetes informers do.
func (k *kube) apply(rows ...any) {
	k.t.Helper()
	txn := k.tables.DB.WriteTxn(k.tables.Services, k.tables.Backends)
	var err error
	for _, row := range rows {
		switch row := row.(type) {
		case lb.Service:
			_, err = table.Put(txn, k.tables.Services, row, table.Equal)
		case lb.Backend:
			_, err = table.Put(txn, k.tables.Backends, row, table.Equal)
		case without[lb.Service]:
			err = table.Remove(txn, k.tables.Services, k.tables.Services.Key(row.row))
		case without[lb.Backend]:
			err = table.Remove(txn, k.tables.Backends, table.BackendKey(row.row))
		}
		if err != nil {
			k.t.Fatal(err)
		}
	}
	txn.Commit()
}

type without[T any] struct{ row T }

const (
	shopKey  = kvstore.Prefix + "services/east/web/shop"
	sliceOne = kvstore.Prefix + "slices/east/web/shop/_shop-a"
	sliceTwo = kvstore.Prefix + "slices/east/web/shop/_shop-b"
)

// exportedIn returns a store's exported entries, as KEY: ADDRESS@NODE….
func exportedIn(t testing.TB, s kvstore.Store) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, prefix := range []string{lb.ServicesPrefix("east"), lb.SlicesPrefix("east")} {
		entries, err := s.List(context.Background(), prefix)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			out[e.Key] = describeEntry(t, e)
		}
	}
	return out
}

func describeEntry(t testing.TB, e kvstore.Entry) string {
	t.Helper()
	if !lb.OfClusterKey(e.Key) {
		if _, err := lb.DecodeService(e.Key, e.Value); err != nil {
			return "refused"
		}
		return "service"
	}
	slice, err := lb.DecodeSlice(e.Key, e.Value)
	if err != nil {
		return "refused"
	}
	var backends []string
	for _, b := range slice.Backends {
		backends = append(backends, b.Address.String()+"@"+b.Node)
	}
	return strings.Join(backends, " ")
}

func wantPublished(t testing.TB, s kvstore.Store, when string, want map[string]string) {
	t.Helper()
	if got := exportedIn(t, s); !maps.Equal(got, want) {
		t.Errorf("%s: the store has\n%v\nwant\n%v", when, got, want)
	}
}

// newEast returns a store that belongs to east.
func newEast(t testing.TB) *fake.Memory {
	t.Helper()
	s := fake.NewMemory()
	t.Cleanup(func() { s.Close() })
	putEast(t, s)
	return s
}

func putEast(t testing.TB, s kvstore.Store) {
	t.Helper()
	if err := s.Put(context.Background(), identity.ClusterKey, identity.EncodeCluster(eastInfo)); err != nil {
		t.Fatal(err)
	}
}

// waitQuiescent waits long enough for all work to finish, unless the store fails.
func waitQuiescent() {
	time.Sleep(campaignInterval + maxCampaignSpread)
	synctest.Wait()
}

func TestWhatIsForOthersIsPublished(t *testing.T) {
	private := shop(false, false)
	alone := shop(true, false)
	for name, c := range map[string]struct {
		rows []any
		want map[string]string
	}{
		"of its cluster alone":              {[]any{private, shopPod(1, 5, "shop-a")}, map[string]string{}},
		"global but not shared":             {[]any{alone, shopPod(1, 5, "shop-a")}, map[string]string{shopKey: "service"}},
		"shared":                            {[]any{shop(true, true), shopPod(1, 5, "shop-a"), shopPod(2, 6, "shop-a"), shopPod(2, 7, "shop-b")}, map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1 10.1.2.6@node2", sliceTwo: "10.1.2.7@node2"}},
		"without backends":                  {[]any{shop(true, true)}, map[string]string{shopKey: "service"}},
		"backends without their service":    {[]any{shopPod(1, 5, "shop-a")}, map[string]string{}},
		"private, then shared":              {[]any{private, shopPod(1, 5, "shop-a"), shop(true, true)}, map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1"}},
		"shared, then gone":                 {[]any{shop(true, true), shopPod(1, 5, "shop-a"), nil, without[lb.Service]{shop(true, true)}}, map[string]string{}},
		"shared, then not":                  {[]any{shop(true, true), shopPod(1, 5, "shop-a"), nil, alone}, map[string]string{shopKey: "service"}},
		"its last backend has gone":         {[]any{shop(true, true), shopPod(1, 5, "shop-a"), nil, without[lb.Backend]{shopPod(1, 5, "shop-a")}}, map[string]string{shopKey: "service"}},
		"a backend that has moved":          {[]any{shop(true, true), shopPod(1, 5, "shop-a"), shopPod(1, 6, "shop-a"), nil, shopPod(1, 5, "shop-b"), without[lb.Backend]{shopPod(1, 5, "shop-a")}}, map[string]string{shopKey: "service", sliceOne: "10.1.1.6@node1", sliceTwo: "10.1.1.5@node1"}},
		"the last backend has moved":        {[]any{shop(true, true), shopPod(1, 5, "shop-a"), nil, shopPod(1, 5, "shop-b"), without[lb.Backend]{shopPod(1, 5, "shop-a")}}, map[string]string{shopKey: "service", sliceTwo: "10.1.1.5@node1"}},
		"in two slices, with one port":      {[]any{shop(true, true), shopPod(1, 5, "shop-b"), shopPod(1, 6, "shop-b"), nil, shopPod(1, 5, "shop-a")}, map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1", sliceTwo: "10.1.1.6@node1"}},
		"in two slices, and the first ends": {[]any{shop(true, true), shopPod(1, 5, "shop-a"), shopPod(1, 5, "shop-b"), nil, without[lb.Backend]{shopPod(1, 5, "shop-a")}}, map[string]string{shopKey: "service", sliceTwo: "10.1.1.5@node1"}},
		"in two slices, with a port each":   {[]any{shop(true, true), shopPod(1, 5, "shop-a"), metrics(shopPod(1, 5, "shop-b"))}, map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1", sliceTwo: "10.1.1.5@node1"}},
		"another cluster's are not its own": {[]any{shop(true, true), inWest(shopPod(1, 5, "shop-a")), inWest(shop(true, true))}, map[string]string{shopKey: "service"}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := newEast(t)
				k := newKube(t, "node1", store.Client()).start()
				close(k.synced)
				waitQuiescent()
				for _, rows := range slices.Collect(splitAtNil(c.rows)) {
					k.apply(rows...)
					waitQuiescent()
				}
				wantPublished(t, store, "in the end", c.want)
				if state := k.exporter.State(); !state.Self || state.Leader != "node1" || state.LastError != "" ||
					state.Keys != len(c.want) {
					t.Errorf("state %+v", state)
				}
			})
		})
	}
}

func metrics(b lb.Backend) lb.Backend {
	b.Ports = []lb.BackendPort{{Name: "metrics", Protocol: l4.TCP, Port: 9090}}
	return b
}

func inWest[T lb.Service | lb.Backend](row T) any {
	switch row := any(row).(type) {
	case lb.Service:
		row.Cluster = "west"
		row.ClusterID = 2
		return row
	case lb.Backend:
		row.Cluster = "west"
		row.ClusterID = 2
		return row
	}
	return nil
}

func splitAtNil(rows []any) func(func([]any) bool) {
	return func(yield func([]any) bool) {
		for len(rows) > 0 {
			n := slices.Index(rows, nil)
			if n < 0 {
				yield(rows)
				return
			}
			if !yield(rows[:n]) {
				return
			}
			rows = rows[n+1:]
		}
	}
}

// A backend that peers would reject is omitted with a reason, and the rest of
// its slice is published.
func TestWhatOthersWouldRefuseIsLeftOut(t *testing.T) {
	external := shopPod(1, 7, "shop-a")
	elsewhere := shopPod(2, 8, "shop-a")
	nobody := shop(true, true)
	external.Address = netip.MustParseAddr("203.0.113.9")
	external.Node = ""
	elsewhere.Node = "node1"
	nobody.Name.Name = "nobody"
	nobody.Ports = nil
	for name, c := range map[string]struct {
		row any
		why string
	}{
		"an address outside of the cluster": {external, "203.0.113.9 is outside of cluster east's pod CIDRs"},
		"another node's address":            {elsewhere, "10.1.2.8 is outside of node east/node1's pod CIDRs"},
		"a service that nobody can read":    {nobody, "cannot export service web/nobody: 0 ports"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := newEast(t)
				k := newKube(t, "node1", store.Client()).start()
				k.apply(shop(true, true), shopPod(1, 5, "shop-a"), c.row)
				close(k.synced)
				waitQuiescent()
				want := map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1"}
				wantPublished(t, store, "with it", want)
				if state := k.exporter.State(); !strings.Contains(state.LastError, c.why) {
					t.Errorf("it is said that %q", state.LastError)
				}
				if b, ok := c.row.(lb.Backend); ok {
					k.apply(without[lb.Backend]{b})
				} else {
					k.apply(without[lb.Service]{c.row.(lb.Service)})
				}
				waitQuiescent()
				wantPublished(t, store, "without it", want)
				if state := k.exporter.State(); state.LastError != "" {
					t.Errorf("it is still said that %q", state.LastError)
				}
			})
		})
	}
}

// Stale entries are deleted only after the informers have synced, slices first.
func TestNothingIsTakenForGoneBeforeKubernetesHasSaidAll(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		old := newKube(t, "node1", store.Client()).start()
		old.apply(shop(true, true), shopPod(1, 5, "shop-a"), shopPod(1, 6, "shop-b"))
		close(old.synced)
		waitQuiescent()
		all := map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1", sliceTwo: "10.1.1.6@node1"}
		wantPublished(t, store, "at first", all)
		old.end()

		k := newKube(t, "node1", store.Client()).start()
		k.apply(shop(true, true))
		waitQuiescent()
		wantPublished(t, store, "while it is not synced", all)
		k.apply(shopPod(1, 6, "shop-b"))
		close(k.synced)
		waitQuiescent()
		wantPublished(t, store, "once it is", map[string]string{shopKey: "service", sliceTwo: "10.1.1.6@node1"})
	})
}

// An agent configured with another cluster's etcd does not modify it.
func TestAForeignStoreIsNotWrittenTo(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		defer store.Close()
		west := eastInfo
		west.Name = "west"
		if err := store.Put(t.Context(), identity.ClusterKey, identity.EncodeCluster(west)); err != nil {
			t.Fatal(err)
		}
		k := newKube(t, "node1", store.Client()).start()
		k.apply(shop(true, true))
		close(k.synced)
		waitQuiescent()
		if state := k.exporter.State(); state.Self || !strings.Contains(state.LastError, "it belongs to cluster west") {
			t.Errorf("state %+v", state)
		}
		wantPublished(t, store, "of another cluster", map[string]string{})
	})
}

// Another writer's changes are reverted immediately, and no other key is written.
func TestWhatSomebodyElseHasChangedIsPutRight(t *testing.T) {
	want := map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1"}
	for name, change := range map[string]func(ctx context.Context, s kvstore.Store) error{
		"a slice was deleted":     func(ctx context.Context, s kvstore.Store) error { return s.Delete(ctx, sliceOne) },
		"a slice was overwritten": func(ctx context.Context, s kvstore.Store) error { return s.Put(ctx, sliceOne, []byte("x")) },
		"a service was deleted":   func(ctx context.Context, s kvstore.Store) error { return s.Delete(ctx, shopKey) },
		"a service was written":   func(ctx context.Context, s kvstore.Store) error { return s.Put(ctx, shopKey, []byte("{}")) },
		"a service was declared": func(ctx context.Context, s kvstore.Store) error {
			return s.Put(ctx, lb.ServicesPrefix("east")+"web/cart", []byte("{}"))
		},
		"a slice was added": func(ctx context.Context, s kvstore.Store) error { return s.Put(ctx, sliceTwo, []byte("{}")) },
		"an older slice came back": func(ctx context.Context, s kvstore.Store) error {
			return s.Put(ctx, sliceOne, inTermOne(1, shopPod(1, 9, "shop-a")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := newEast(t)
				k := newKube(t, "node1", store.Client()).start()
				k.apply(shop(true, true), shopPod(1, 5, "shop-a"))
				close(k.synced)
				waitQuiescent()
				before := store.Status().Revision
				if err := change(t.Context(), store); err != nil {
					t.Fatal(err)
				}
				synctest.Wait() // no time passes
				wantPublished(t, store, "at once", want)
				if writes := store.Status().Revision - before; writes != 2 {
					t.Errorf("%d writes: one was somebody else's, and one is enough to put it right", writes)
				}
			})
		})
	}
}

// The exporter does not touch node-owned slices, even those of unknown nodes.
func TestNodesSlicesAreLeftAlone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		key := lb.SlicesPrefix("east") + "web/shop/node1"
		if err := store.Put(t.Context(), key, []byte("{}")); err != nil {
			t.Fatal(err)
		}
		k := newKube(t, "node1", store.Client()).start()
		close(k.synced)
		waitQuiescent()
		wantPublished(t, store, "in the end", map[string]string{key: "refused"})
	})
}

// After a wipe or restore, all entries are rewritten with newer versions, and
// the sync marker comes last.
func TestAWipedOrRestoredStoreIsWrittenAnew(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		k := newKube(t, "node1", store.Client()).start()
		k.apply(shop(true, true), shopPod(1, 5, "shop-a"))
		close(k.synced)
		waitQuiescent()
		want := map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1"}
		wantPublished(t, store, "before", want)
		before := sliceIn(t, store, sliceOne)

		store.Wipe()
		waitQuiescent()
		wantPublished(t, store, "while it is not known whose store it is", map[string]string{})
		putEast(t, store)
		waitQuiescent()
		wantPublished(t, store, "after the wipe", want)
		if after := sliceIn(t, store, sliceOne); after.Incarnation <= before.Incarnation {
			t.Errorf("written in the term %d after %d: who remembers the former would not take it",
				after.Incarnation, before.Incarnation)
		}
		mark, err := store.Get(t.Context(), identity.SyncedKey("east", identity.ServicesMark))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := identity.DecodeSynced(mark.Key, mark.Value); err != nil {
			t.Error(err)
		}
		slice, err := store.Get(t.Context(), sliceOne)
		if err != nil || mark.Revision < slice.Revision {
			t.Errorf("the mark came at revision %d, before the slice at %d, %v", mark.Revision, slice.Revision, err)
		}
	})
}

func sliceIn(t testing.TB, s kvstore.Store, key string) lb.Slice {
	t.Helper()
	e, err := s.Get(context.Background(), key)
	if err != nil {
		t.Fatal(err)
	}
	slice, err := lb.DecodeSlice(e.Key, e.Value)
	if err != nil {
		t.Fatal(err)
	}
	return slice
}

// After an outage, only the entries that changed meanwhile are written.
func TestWhatChangedWhileTheStoreWasAwayIsWrittenThen(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		client := store.Client()
		k := newKube(t, "node1", client).start()
		k.apply(shop(true, true), shopPod(1, 5, "shop-a"), shopPod(1, 6, "shop-b"))
		close(k.synced)
		waitQuiescent()
		untouched, err := store.Get(t.Context(), sliceTwo)
		if err != nil {
			t.Fatal(err)
		}
		client.Disconnect()
		k.apply(shopPod(1, 7, "shop-a"))
		waitQuiescent()
		if state := k.exporter.State(); !strings.Contains(state.LastError, "disconnected") {
			t.Errorf("it is said that %q", state.LastError)
		}
		client.Reconnect()
		waitQuiescent()
		wantPublished(t, store, "after", map[string]string{
			shopKey: "service", sliceOne: "10.1.1.5@node1 10.1.1.7@node1", sliceTwo: "10.1.1.6@node1",
		})
		if now, err := store.Get(t.Context(), sliceTwo); err != nil || now.Revision != untouched.Revision {
			t.Errorf("a slice that did not change was written: revision %d, %v", now.Revision, err)
		}
	})
}

// One of several agents publishes, and another takes over as soon as it stops.
func TestOneIsElected(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		agents := map[string]*kube{}
		var busy sync.Map
		for i := range 5 {
			name := fmt.Sprintf("node%d", i+1)
			k := newKube(t, name, store.Client())
			k.exporter.WhileLeading = func(ctx context.Context) {
				busy.Store(name, true)
				<-ctx.Done()
				busy.Delete(name)
			}
			k.start()
			k.apply(shop(true, true), shopPod(1, 5, "shop-a"))
			close(k.synced)
			agents[name] = k
		}
		for range 4 {
			waitQuiescent()
			first := leaderOf(t, agents)
			busy.Range(func(name, _ any) bool {
				if name != first {
					t.Errorf("%s leads, and %s does what the leader does besides", first, name)
				}
				return true
			})
			if _, does := busy.Load(first); !does {
				t.Errorf("%s leads, and does nothing besides", first)
			}
			wantPublished(t, store, "with "+first, map[string]string{shopKey: "service", sliceOne: "10.1.1.5@node1"})
			agents[first].end()
			delete(agents, first)
		}
		waitQuiescent()
		leaderOf(t, agents)
	})
}

// leaderOf returns the leader that all agents agree on.
func leaderOf(t *testing.T, agents map[string]*kube) string {
	t.Helper()
	said := map[string]int{}
	var self []string
	for name, k := range agents {
		state := k.exporter.State()
		said[state.Leader]++
		if state.Self {
			self = append(self, name)
		}
		if state.LastError != "" {
			t.Errorf("%s: %s", name, state.LastError)
		}
	}
	if len(said) != 1 || len(self) != 1 || said[self[0]] != len(agents) {
		t.Fatalf("%v publish, and the agents say it is %v", self, said)
	}
	return self[0]
}

// If gossip reports that the leader is down, it is replaced before its lease
// expires.
func TestGossipsWordReplacesTheLeader(t *testing.T) {
	for state, want := range map[identity.LivenessState]string{
		identity.NodeDead: "node2", identity.NodeAgentDown: "node2", identity.NodeLeft: "node2",
		identity.NodeSuspect: "node1", identity.NodeAlive: "node1",
	} {
		t.Run(string(state), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := newEast(t)
				// node1 was elected and hangs, so its key remains.
				hung := leadership{Node: "node1", Term: 1, Since: time.Now()}
				if _, err := store.Client().Hold(t.Context(), leaderKey, hung.encode(), leaderTTL); err != nil {
					t.Fatal(err)
				}
				k := newKube(t, "node2", store.Client()).start()
				close(k.synced)
				waitQuiescent()
				if got := k.exporter.State().Leader; got != "node1" {
					t.Fatalf("%q publishes before anything has happened", got)
				}
				tabletest.Put(t, k.tables, k.tables.Liveness, identity.Liveness{
					Cluster: "east", Node: "node1", State: state,
				})
				waitQuiescent()
				if got := k.exporter.State().Leader; got != want {
					t.Errorf("%q publishes, want %s", got, want)
				}
			})
		})
	}
}

// A leader that was killed resumes after its restart, without waiting for its
// old lease.
func TestAnEarlierLifesKeyIsNotWaitedFor(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		before := leadership{Node: "node1", Term: uint64(time.Now().Add(time.Hour).UnixNano()), Since: time.Now()}
		for _, key := range []string{leaderKey, termKey} {
			if err := store.Put(t.Context(), key, before.encode()); err != nil {
				t.Fatal(err)
			}
		}
		k := newKube(t, "node1", store.Client()).start()
		k.apply(shop(true, true), shopPod(1, 5, "shop-a"))
		close(k.synced)
		waitQuiescent()
		if state := k.exporter.State(); !state.Self {
			t.Fatalf("state %+v", state)
		}
		if s := sliceIn(t, store, sliceOne); s.Incarnation != before.Term+1 {
			t.Errorf("it writes in the term %d, want the one after %d: its clock went back", s.Incarnation, before.Term)
		}
	})
}

// An undecodable election key does not block the election.
func TestNobodyCanBlockTheElectionWithNonsense(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		if err := store.Put(t.Context(), leaderKey, []byte("me")); err != nil {
			t.Fatal(err)
		}
		k := newKube(t, "node1", store.Client()).start()
		close(k.synced)
		waitQuiescent()
		if !k.exporter.State().Self {
			t.Error("nobody publishes")
		}
	})
}

// pausableStore is a store whose transactions can be delayed, as if the process had
// been suspended just before it sent them.
type pausableStore struct {
	kvstore.Store
	mu   sync.Mutex
	gate chan struct{} // nil if not paused
	at   chan struct{} // signaled for each blocked transaction
}

func (p *pausableStore) pause() (waiting <-chan struct{}, resume func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	gate := make(chan struct{})
	p.gate = gate
	p.at = make(chan struct{}, 100)
	return p.at, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.gate = nil
		close(gate)
	}
}

func (p *pausableStore) Txn(ctx context.Context, conds []kvstore.Condition, ops []kvstore.Op) error {
	p.mu.Lock()
	gate := p.gate
	at := p.at
	p.mu.Unlock()
	if gate != nil {
		at <- struct{}{}
		<-gate
	}
	return p.Store.Txn(ctx, conds, ops)
}

// eventually waits for a condition, and reevaluates it whenever the store changes.
func eventually(t testing.TB, s kvstore.Store, what string, condition func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 3*waitTimeout)
	defer cancel()
	watch := s.Watch(ctx, "")
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for !condition() {
		select {
		case <-watch:
		case <-tick.C:
		case <-ctx.Done():
			t.Fatalf("%s: not so after %s", what, 3*waitTimeout)
		}
	}
}

func publishedIs(t testing.TB, s kvstore.Store, want map[string]string) func() bool {
	return func() bool { return maps.Equal(exportedIn(t, s), want) }
}

// A paused leader's write reaches a real etcd after its successor's, and is
// rejected.
func TestAPausedLeaderCannotOverwrite(t *testing.T) {
	server := startEtcd(t)
	look := server.open(t, nil)
	putEast(t, look)
	paused := &pausableStore{Store: server.open(t, nil)}
	first := newKube(t, "node1", paused).start()
	first.apply(shop(true, true), shopPod(1, 5, "shop-a"))
	close(first.synced)
	eventually(t, look, "the first one publishes", publishedIs(t, look, map[string]string{
		shopKey: "service", sliceOne: "10.1.1.5@node1",
	}))

	waiting, resume := paused.pause()
	first.apply(shopPod(1, 66, "shop-a")) // stale state that only this agent has
	<-waiting
	second := newKube(t, "node2", server.open(t, nil)).start()
	second.apply(shop(true, true), shopPod(2, 7, "shop-a"))
	tabletest.Put(t, second.tables, second.tables.Liveness, identity.Liveness{
		Cluster: "east", Node: "node1", State: identity.NodeAgentDown,
	})
	close(second.synced)
	want := map[string]string{shopKey: "service", sliceOne: "10.1.2.7@node2"}
	eventually(t, look, "the second one publishes", publishedIs(t, look, want))
	before := sliceIn(t, look, sliceOne)

	resume()
	eventually(t, look, "the first one knows that it was replaced",
		func() bool { s := first.exporter.State(); return !s.Self && s.Leader == "node2" })
	wantPublished(t, look, "after the first one's write", want)
	if after := sliceIn(t, look, sliceOne); after.Incarnation != before.Incarnation ||
		after.Sequence != before.Sequence {
		t.Errorf("the slice was written again: %+v, before %+v", after, before)
	}
}

// With a real etcd, the next leader takes over and rewrites no existing entry.
func TestTakeover(t *testing.T) {
	server := startEtcd(t)
	look := server.open(t, nil)
	putEast(t, look)
	var agents []*kube
	for i := range 2 {
		k := newKube(t, fmt.Sprintf("node%d", i+1), server.open(t, nil)).start()
		k.apply(shop(true, true), shopPod(1, 5, "shop-a"))
		close(k.synced)
		agents = append(agents, k)
		eventually(t, look, "the first one publishes", func() bool { return agents[0].exporter.State().Self })
	}
	eventually(t, look, "it is published", publishedIs(t, look, map[string]string{
		shopKey: "service", sliceOne: "10.1.1.5@node1",
	}))
	before := sliceIn(t, look, sliceOne)
	agents[0].end()
	eventually(t, look, "the second one publishes", func() bool { return agents[1].exporter.State().Self })
	agents[1].apply(shopPod(1, 6, "shop-b"))
	eventually(t, look, "what is new is published", func() bool {
		return exportedIn(t, look)[sliceTwo] == "10.1.1.6@node1"
	})
	if after := sliceIn(t, look, sliceOne); after.Incarnation != before.Incarnation ||
		after.Sequence != before.Sequence {
		t.Errorf("what did not change was written again: %+v, before %+v", after, before)
	}
	if s := sliceIn(t, look, sliceTwo); s.Incarnation <= before.Incarnation {
		t.Errorf("written in the term %d, after %d", s.Incarnation, before.Incarnation)
	}
}

// A real etcd is killed, loses its data and restarts.
func TestAWipedEtcdIsWrittenAnew(t *testing.T) {
	server := startEtcd(t)
	look := server.open(t, nil)
	putEast(t, look)
	k := newKube(t, "node1", server.open(t, nil)).start()
	k.apply(shop(true, true), shopPod(1, 5, "shop-a"))
	close(k.synced)
	eventually(t, look, "it is published", publishedIs(t, look, map[string]string{
		shopKey: "service", sliceOne: "10.1.1.5@node1",
	}))
	before := sliceIn(t, look, sliceOne)
	server.kill()
	k.apply(shopPod(1, 6, "shop-a"))
	server.wipe(t)
	server.start(t)
	putEast(t, look)
	eventually(t, look, "it is published anew", publishedIs(t, look, map[string]string{
		shopKey: "service", sliceOne: "10.1.1.5@node1 10.1.1.6@node1",
	}))
	if after := sliceIn(t, look, sliceOne); after.Incarnation <= before.Incarnation {
		t.Errorf("in the term %d, after %d", after.Incarnation, before.Incarnation)
	}
}

// countingConn is a connection that counts the TCP payload bytes sent.
type countingConn struct {
	net.Conn
	sent *atomic.Int64
}

func (c countingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.sent.Add(int64(n))
	return n, err
}

// largeService adds a service with 10,000 pods on 100 nodes, in slices of 100
// with Kubernetes-style names.
func largeService(k *kube) []lb.Backend {
	const letters = "bcdfghjklmnpqrstvwxz2456789"
	backends := make([]lb.Backend, 10_000)
	rows := []any{shop(true, true)}
	for i := range backends {
		// Hash the index to imitate the random suffix of a pod name.
		suffix := make([]byte, 5)
		x := uint64(i+1) * 0x9e3779b97f4a7c15
		for j := range suffix {
			suffix[j] = letters[x%uint64(len(letters))]
			x /= 27
		}
		node := int(x % 100)
		backends[i] = lb.Backend{
			Cluster: "east", ClusterID: 1, Service: shop(true, true).Name,
			Address: netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}), Node: fmt.Sprintf("worker-%d", node),
			Endpoint: fmt.Sprintf("web/shop-6d4b75cb6d-%s", suffix),
			Ports:    []lb.BackendPort{{Name: "http", Protocol: l4.TCP, Port: 8080}},
			Slice:    fmt.Sprintf("shop-%d", i/100),
		}
		rows = append(rows, backends[i])
	}
	k.apply(rows...)
	return backends
}

// Changing one of a service's 10,000 endpoints writes one key and sends at most
// 4 KiB to a real etcd, including TLS and background traffic.
func TestTheCostOfOneEndpointsChange(t *testing.T) {
	server := startEtcd(t)
	look := server.open(t, nil)
	putEast(t, look)
	var sent atomic.Int64
	store := server.open(t, func(ctx context.Context, address string) (net.Conn, error) {
		c, err := etcd.NewDialer().DialContext(ctx, "tcp", address)
		return countingConn{c, &sent}, err
	})
	k := newKube(t, "node1", store).start()
	backends := largeService(k)
	close(k.synced)
	watch := look.Watch(t.Context(), lb.SlicesPrefix("east"))
	for slices := 0; slices < 100; {
		slices += len((<-watch).Events)
	}
	// Wait for the initial export, which ends with the sync marker.
	eventually(t, look, "all is published", func() bool {
		_, err := look.Get(context.Background(), identity.SyncedKey("east", identity.ServicesMark))
		return err == nil
	})
	const changes = 20
	before := sent.Load()
	for i := range changes {
		b := backends[i*450]
		b.Terminating = true
		k.apply(b)
		batch := <-watch
		if len(batch.Events) != 1 ||
			batch.Events[0].Key != lb.SliceKey("east", b.Service, lb.ClusterSliceName(b.Slice)) {
			t.Fatalf("the change of one endpoint wrote %d keys, the first %s", len(batch.Events), batch.Events[0].Key)
		}
	}
	per := (sent.Load() - before) / changes
	t.Logf("%d bytes sent for each change", per)
	if per > 4096 {
		t.Errorf("%d bytes sent for each change, more than 4096", per)
	}
}

// BenchmarkOneEndpointsChange measures the agent's work from a row change to
// the transaction, in a service of 10,000 endpoints.
func BenchmarkOneEndpointsChange(b *testing.B) {
	store := newEast(b)
	k := newKube(b, "node1", store.Client())
	backends := largeService(k)
	x, err := newExport(k.exporter, 0, 1)
	if err != nil {
		b.Fatal(err)
	}
	defer x.close()
	x.fence = kvstore.Condition{Key: leaderKey}
	x.limit.SetLimit(1e9)
	if _, err := x.step(b.Context()); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		backend := backends[i*457%len(backends)]
		backend.Terminating = i/len(backends)%2 == 0
		k.apply(backend)
		if _, err := x.step(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
}
