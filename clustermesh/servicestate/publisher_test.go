package servicestate

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/observe/api"
)

var (
	shop     = lb.Name{Namespace: "default", Name: "shop"}
	byWest   = api.Event{Kind: api.EventMoved, To: []string{"west"}}
	failing  = api.Event{Kind: api.EventFailover, To: []string{"east"}, Lost: []api.LostCluster{{Cluster: "west", Why: api.LostFailing}}, ByProxy: true}
	changing = api.Event{Kind: "has not settled"}
)

type bed struct {
	*testing.T
	etcd   *fake.Memory
	tables *table.Tables
}

func newBed(t *testing.T) bed {
	b := bed{t, fake.NewMemory(), tabletest.New(t)}
	tabletest.Put(t, b.tables, b.tables.Services, tabletest.Shop("east", 1, "100.64.1.9", func(*lb.Service) {}))
	return b
}

// node is an agent, and its Source.
type node struct {
	*Publisher
	t      *testing.T
	mu     sync.Mutex
	events map[lb.Name]api.Event
}

func (n *node) Settled(name lb.Name) (api.Event, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.events[name], n.events[name].Kind != changing.Kind
}

func (n *node) Started() <-chan struct{} {
	started := make(chan struct{})
	close(started)
	return started
}

func (n *node) sees(e api.Event, names ...lb.Name) {
	n.mu.Lock()
	for _, name := range names {
		n.events[name] = e
	}
	n.mu.Unlock()
	n.Touch(names)
}

func (n *node) run(task func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(n.t.Context())
	var running sync.WaitGroup
	running.Go(func() { task(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	n.t.Cleanup(stop)
	return stop
}

func (b bed) start(name string) *node {
	tabletest.Put(b.T, b.tables, b.tables.Nodes, identity.Node{Cluster: "east", ClusterID: 1, Name: name})
	n := &node{t: b.T, events: map[lb.Name]api.Event{shop: byWest}}
	n.Publisher = NewPublisher(Config{
		Self: identity.NodeName{Cluster: "east", Node: name}, Store: b.etcd.Client(), Tables: b.tables, Source: n,
		Log: slog.New(slog.DiscardHandler),
	})
	n.run(func(ctx context.Context) { n.Report(ctx) })
	return n
}

// read returns what the controller would, once the agents have had time.
func (b bed) read() (records map[lb.Name]kvstore.Entry, vouched bool) {
	time.Sleep(3 * retryInterval)
	entries, err := b.etcd.List(b.Context(), ClusterPrefix)
	if err != nil {
		b.Fatal(err)
	}

	records = map[lb.Name]kvstore.Entry{}
	for _, e := range entries {
		if name, ok := ServiceOf(e.Key); ok {
			records[name] = e
		}
		vouched = vouched || e.Key == PublisherKey
	}
	return records, vouched
}

// want returns the record's revision.
func (b bed) want(when string, kind Kind, to ...string) int64 {
	b.Helper()
	records, vouched := b.read()
	if got := Decode(records[shop].Value); !vouched || records[shop].Revision == 0 || got.Kind != kind || !slices.Equal(got.To, to) {
		b.Fatalf("%s: got %s (vouched: %t), want %s by %v", when, records[shop].Value, vouched, kind, to)
	}
	return records[shop].Revision
}

func TestAnotherNodesProxyCounts(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t)
		leader := b.start("node1")
		other := b.start("node2")
		leader.run(leader.Lead)
		setLiveness := func(state identity.LivenessState) {
			tabletest.Put(t, b.tables, b.tables.Liveness, identity.Liveness{Cluster: "east", Node: "node2", State: state})
		}
		b.want("at first", Served, "west")

		other.sees(failing, shop)
		b.want("while requests fail", FailedOver, "east")
		other.sees(changing, shop)
		b.want("before a recovery has settled", FailedOver, "east")

		setLiveness(identity.NodeAgentDown)
		b.want("without that node's agent", Unknown)
		setLiveness(identity.NodeDead)
		b.want("without that node", Served, "west")
		setLiveness(identity.NodeAlive)
		b.want("after its return", FailedOver, "east")

		other.sees(api.Event{Kind: api.EventFlapping}, shop)
		b.want("while it flaps", Flapping)
		other.sees(byWest, shop)
		b.want("after the recovery", Served, "west")
	})
}

func TestRecordsChangeOnlyWithTheState(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t)
		first := b.start("node1")
		second := b.start("node2")
		resign := first.run(first.Lead)
		written := b.want("at first", Served, "west")

		first.sees(changing, shop)
		b.want("during a change", Served, "west")
		first.sees(byWest, shop)
		resign()
		if _, vouched := b.read(); vouched {
			t.Error("the records are vouched for without a leader")
		}

		second.run(second.Lead)
		if b.want("with another leader", Served, "west") != written {
			t.Error("the record was written again")
		}

		b.etcd.Wipe()
		b.want("after a loss of etcd's data", Served, "west")

		second.sees(api.Event{}, shop)
		if records, _ := b.read(); len(records) > 0 {
			t.Errorf("a Service that is not global has a record: %v", slices.Collect(maps.Keys(records)))
		}
	})
}

func TestThousandsOfServicesChangeAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t)
		leader := b.start("node1")
		leader.run(leader.Lead)
		b.want("at first", Served, "west")

		names := []lb.Name{shop}
		for i := range 2000 {
			names = append(names, lb.Name{Namespace: "default", Name: fmt.Sprint("s", i)})
		}
		leader.sees(api.Event{Kind: api.EventServiceDown}, names...)

		records, _ := b.read()
		for _, name := range names {
			if got := Decode(records[name].Value); got.Kind != Down {
				t.Fatalf("%s is %+v", name, got)
			}
		}
	})
}

func TestInvalidRecordIsUnknown(t *testing.T) {
	for _, record := range []string{
		"", "{", `{"kind":"later"}`, `{"kind":"served","to":["see https://example.com"]}`,
		`{"kind":"down","lost":[{"cluster":"west","why":"a\nb"}]}`,
		`{"kind":"served","to":["a"` + strings.Repeat(`,"a"`, maxClusters) + `]}`,
	} {
		if got := Decode([]byte(record)); got.Kind != Unknown || len(got.To)+len(got.Lost) > 0 {
			t.Errorf("%.60s is %+v", record, got)
		}
	}
}

// watchCounter counts a store's open watches.
type watchCounter struct {
	kvstore.Store
	open atomic.Int32
}

func (w *watchCounter) Watch(ctx context.Context, prefix string) <-chan kvstore.Batch {
	w.open.Add(1)
	context.AfterFunc(ctx, func() { w.open.Add(-1) })
	return w.Store.Watch(ctx, prefix)
}

// A denied watch makes the node report its etcd as unusable.
func TestLeaderKeepsNoWatchThatEtcdDenies(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t)
		client := b.etcd.Client()
		store := &watchCounter{Store: client}
		leader := b.start("node1")
		cfg := leader.cfg
		cfg.Store = store
		leader.run(NewPublisher(cfg).Lead)
		b.want("at first", Served, "west")

		client.Fail(kvstore.ErrDenied)
		time.Sleep(3 * retryInterval)
		if open := store.open.Load(); open != 0 {
			t.Errorf("%d watches are open without access", open)
		}

		client.Fail(nil)
		time.Sleep(3 * retryInterval)
		if open := store.open.Load(); open != 1 {
			t.Errorf("%d watches are open after the access has returned", open)
		}
	})
}

// A report that the elected agent cannot decode would hide all of the node's findings.
func TestLargeReportKeepsTheWorstFindings(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t)
		leader := b.start("node1")
		other := b.start("node2")
		leader.run(leader.Lead)

		var names []lb.Name
		for i := range maxFindings {
			names = append(names, lb.Name{Namespace: "checkout", Name: fmt.Sprint("service-", i)})
		}
		other.sees(failing, names...)
		other.sees(api.Event{Kind: api.EventServiceDown, ByProxy: true}, shop)

		b.want("with more findings than fit", Down)
	})
}
