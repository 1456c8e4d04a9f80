package dnsfeed

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/scope"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/globaldns/server"
)

const (
	zone     = "g.example"
	shopHost = "shop." + zone
)

var (
	shopID      = globaldns.ID{Namespace: "web", Kind: "HTTPRoute", Name: "shop"}
	shopService = lb.Name{Namespace: "web", Name: "cart"}
)

func addresses(texts ...string) (all []netip.Addr) {
	for _, text := range texts {
		all = append(all, netip.MustParseAddr(text))
	}
	return all
}

func testConfig(t *testing.T) Config {
	yes := func() bool { return true }
	synced := make(chan struct{})
	close(synced)
	return Config{
		Cluster: "east", Node: "node1", Tables: tabletest.New(t), Zones: []string{zone}, Dir: t.TempDir(),
		Synced: synced, PeersSynced: yes, BackendsKnown: yes, Log: slog.New(slog.DiscardHandler),
	}
}

// start runs tasks until stop is called or the test ends.
func start(t *testing.T, tasks ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, task := range tasks {
		running.Go(func() { task(ctx) })
	}
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

func offer(cluster, address, host string) *globaldns.Document {
	d := &globaldns.Document{Cluster: cluster, ID: shopID}
	d.Addresses = addresses(address)
	d.Hosts = []globaldns.Host{{Name: host, Split: globaldns.Split{Failover: []string{"west", "east"}}}}
	return d
}

// mesh returns east's configuration, with a name that prefers the peer west.
func mesh(t *testing.T, dir string) Config {
	cfg := testConfig(t)
	cfg.Dir = dir
	tables := cfg.Tables
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west"})
	tabletest.Put(t, tables, tables.DNSDocuments, offer("east", "192.0.2.1", shopHost), offer("west", "192.0.2.2", shopHost))
	return cfg
}

// startFeed feeds the server in cfg.Dir.
func startFeed(t *testing.T, cfg Config) (f *Feed, stop func()) {
	f, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return f, start(t, func(ctx context.Context) { _ = f.Run(ctx) }, func(ctx context.Context) { _ = f.session(ctx, false) })
}

// startServer returns a server's directory, and a function that asks for an address.
func startServer(t *testing.T) (dir string, ask func(name string) string) {
	dir = t.TempDir()
	sockets, err := server.Listen(dir, "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	start(t, func(ctx context.Context) { _ = server.Serve(ctx, sockets, slog.New(slog.DiscardHandler)) })
	return dir, func(name string) string {
		client := dns.Client{Net: "tcp", Timeout: time.Minute}
		reply, _, err := client.Exchange(new(dns.Msg).SetQuestion(name+".", dns.TypeA), sockets.TCP.Addr().String())
		switch {
		case err != nil:
			return err.Error()
		case len(reply.Answer) == 0:
			return dns.RcodeToString[reply.Rcode]
		}
		return dns.Field(reply.Answer[0], 1)
	}
}

func awaitAnswer(t *testing.T, ask func(string) string, what, name, want string) {
	t.Helper()
	testenv.Succeeds(t, what, func() error {
		if got := ask(name); got != want {
			return fmt.Errorf("%s is %s, want %s", name, got, want)
		}
		return nil
	})
}

func TestAnswers(t *testing.T) {
	dir, ask := startServer(t)
	cfg := mesh(t, dir)
	tables := cfg.Tables
	reach := func(state identity.ReachState) func() {
		return func() { tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: state}) }
	}
	drain := func(cluster string, on bool) func() {
		return func() { tabletest.Put(t, tables, tables.Drains, identity.Drain{Cluster: cluster, Drained: on}) }
	}
	peer := func(p table.Peer) func() { return func() { tabletest.Put(t, tables, tables.Peers, p) } }
	reach(identity.Reachable)()
	f, _ := startFeed(t, cfg)
	const east, west = "192.0.2.1", "192.0.2.2"
	for _, step := range []struct {
		what   string
		change func()
		want   string
	}{
		{"at first", func() {}, west},
		{"west is dead", reach(identity.Unreachable), east},
		{"west is back", reach(identity.Reachable), west},
		{"west is quarantined without a vote", func() {
			tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: identity.ReachUnknown, Quarantined: true})
		}, east},
		{"only west's agents are down", reach(identity.ReachControlPlaneDown), west},
		{"west is drained", drain("west", true), east},
		{"both are drained", drain("east", true), west},
		{"west is not imported", peer(table.Peer{Name: "west", Scope: scope.Scope{Import: scope.None()}}), east},
		{"west is imported again", peer(table.Peer{Name: "west"}), west},
		{"west is joining", peer(table.Peer{Name: "west", Joining: true}), east},
		{"west has joined", peer(table.Peer{Name: "west"}), west},
		{"only west declares the name", func() {
			tabletest.Put(t, tables, tables.DNSDocuments, offer("east", east, "shop.other.example"))
		}, "SERVFAIL"},
	} {
		step.change()
		awaitAnswer(t, ask, step.what, shopHost, step.want)
	}
	names := f.Names().Names
	problems := f.Problems().Messages()
	if len(names) != 2 || names[0].Ignored == "" || len(problems) != 1 || !strings.Contains(problems[0], "outside the zones") {
		t.Errorf("the names are %+v, with the problems %q", names, problems)
	}
}

// A new agent must neither empty the server, nor forget which peers are alive.
func TestRestart(t *testing.T) {
	dir, ask := startServer(t)
	cfg := mesh(t, dir)
	tabletest.Put(t, cfg.Tables, cfg.Tables.Reaches, identity.Reach{Cluster: "west", State: identity.Reachable})
	_, stop := startFeed(t, cfg)
	awaitAnswer(t, ask, "the first agent", shopHost, "192.0.2.2")
	stop()

	synced := make(chan struct{})
	var polls atomic.Int64
	cfg = testConfig(t)
	cfg.Dir = dir
	cfg.Synced = synced
	cfg.PeersSynced = func() bool {
		polls.Add(1)
		return true
	}
	startFeed(t, cfg)
	testenv.Eventually(t, "the second agent waits for etcd", func() bool { return polls.Load() > 2 })
	if got := ask(shopHost); got != "192.0.2.2" {
		t.Fatalf("before the agent has read etcd, the answer is %s", got)
	}
	tables := cfg.Tables
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west"})
	tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: identity.ReachUnknown})
	tabletest.Put(t, tables, tables.DNSDocuments, offer("east", "192.0.2.1", shopHost), offer("west", "192.0.2.3", shopHost))
	close(synced)
	awaitAnswer(t, ask, "the second agent", shopHost, "192.0.2.3")
}

func TestFirstNamesAwaitPeers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := mesh(t, t.TempDir())
		f, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		o := f.newOpening()
		now := time.Now()
		tabletest.Run(t, f.Run)
		synctest.Wait()
		f.tryOpen(&o, now)
		if f.tryOpen(&o, now.Add(2*peersDelay)) || o.open {
			t.Error("the names are served before west is reachable")
		}
		if late := o; !f.tryOpen(&late, now.Add(fedTimeout)) {
			t.Error("a dead peer withholds the names for good")
		}
		tabletest.Put(t, cfg.Tables, cfg.Tables.Reaches, identity.Reach{Cluster: "west", State: identity.Reachable})
		synctest.Wait()
		if !f.tryOpen(&o, now.Add(2*peersDelay)) {
			t.Error("the names are withheld although west is reachable")
		}
	})
}

func TestDeadPeerReturnsWithItsFirstNode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := mesh(t, t.TempDir())
		tables := cfg.Tables
		tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: identity.Unreachable})
		f, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		tabletest.Run(t, f.Run)
		synctest.Wait()
		for _, silent := range []bool{true, false} {
			tabletest.Put(t, tables, tables.Liveness, identity.Liveness{Cluster: "west", Node: "node1", Quarantined: silent})
			if silent {
				tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: identity.Reachable})
			}
			synctest.Wait()
			if f.nextUpdate(false).Settings.Clusters["west"].Alive == silent {
				t.Errorf("west's only node is quarantined: %t, and west is alive: %[1]t", silent)
			}
		}
	})
}

func TestUpdatesHaveOnlyChangedNames(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := testConfig(t)
		tables := cfg.Tables
		tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west"})
		var last *globaldns.Document
		for i := range 100 {
			last = offer("east", "192.0.2.1", fmt.Sprintf("n%d.%s", i, zone))
			last.Name = fmt.Sprint(i)
			tabletest.Put(t, tables, tables.DNSDocuments, last)
		}
		f, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		tabletest.Run(t, f.Run)
		expect := func(what string, replace bool, records, gone int) {
			t.Helper()
			synctest.Wait()
			if u := f.nextUpdate(replace); len(u.Records) != records || len(u.Gone) != gone {
				t.Errorf("%s: %d records and %d deletions, want %d and %d", what, len(u.Records), len(u.Gone), records, gone)
			}
		}
		expect("at first", true, 100, 0)
		tabletest.Put(t, tables, tables.Reaches, identity.Reach{Cluster: "west", State: identity.Unreachable})
		tabletest.Put(t, tables, tables.Drains, identity.Drain{Cluster: "east", Drained: true})
		expect("after a death and a drain", false, 0, 0)
		tabletest.Put(t, tables, tables.DNSDocuments, offer("west", "192.0.2.2", "n0."+zone))
		tabletest.Remove(t, tables, tables.DNSDocuments, last.Key())
		expect("after two documents have changed", false, 1, 1)
	})
}

// publishing is a cluster's store, with agents that publish from the same tables.
type publishing struct {
	*testing.T
	cfg   Config
	store *fake.Memory
}

func newPublishing(t *testing.T) publishing {
	p := publishing{T: t, cfg: testConfig(t), store: fake.NewMemory()}
	t.Cleanup(func() { _ = p.store.Close() })
	p.cfg.Store = p.store
	p.cfg.OnNodes = true
	tables := p.cfg.Tables
	for i, ip := range addresses("192.0.2.1", "192.0.2.2") {
		tabletest.Put(t, tables, tables.Nodes, identity.Node{Cluster: "east", Name: fmt.Sprint("node", i+1), Address: ip})
	}
	p.declare()
	return p
}

func (p publishing) declare() {
	d := globaldns.Declaration{ID: shopID, Hosts: []globaldns.DeclaredHost{{Name: shopHost, Services: []lb.Name{shopService}}},
		Addresses: addresses("192.0.2.1", "192.0.2.2")}
	if err := p.store.Put(p.Context(), d.Key(), d.Encode()); err != nil {
		p.Fatal(err)
	}
}

// expect waits for a description of the document with an ID.
func (p publishing) expect(what string, id globaldns.ID, want string) {
	p.Helper()
	testenv.Succeeds(p.T, what, func() error {
		got := "missing"
		if e, err := p.store.Get(p.Context(), globaldns.DocumentsPrefix("east")+id.Path()); err == nil {
			d, err := globaldns.DecodeDocument("east", e.Key, e.Value)
			if err != nil || strings.Contains(string(e.Value), shopService.Name) {
				return fmt.Errorf("%s is invalid, or names a Service: %v", e.Value, err)
			}
			got = strings.TrimSpace(fmt.Sprintf("%v %s %s", d.Addresses, d.Hosts[0].Ready, d.Hosts[0].Split))
		}
		if got != want {
			return fmt.Errorf("the document is %q, want %q", got, want)
		}
		return nil
	})
}

func TestPublishedReadiness(t *testing.T) {
	p := newPublishing(t)
	tables := p.cfg.Tables
	start(t, NewPublisher(p.cfg).Run)
	const both = "[192.0.2.1 192.0.2.2]"
	p.expect("the name server", globaldns.NameServerID, both)
	p.expect("without the Service", shopID, both+" none")

	service := func(cluster string, global bool) {
		tabletest.Put(t, tables, tables.Services, lb.Service{
			Cluster: cluster, Name: shopService, Global: global, Shared: global,
			Annotations: map[string]string{lb.AnnotationFailover: cluster},
		})
	}
	backend := func(cluster, node string) {
		tabletest.Put(t, tables, tables.Backends, lb.Backend{
			Cluster: cluster, Service: shopService, Node: node, Slice: node, Address: netip.MustParseAddr("10.0.0.1"),
		})
	}
	down := func(cluster, node string) {
		tabletest.Put(t, tables, tables.Liveness, identity.Liveness{Cluster: cluster, Node: node, Quarantined: true})
	}
	service("west", true)
	backend("west", "node1")
	service("east", false)
	p.expect("with a local Service", shopID, both+" none east")
	service("east", true)
	p.expect("with a global Service", shopID, both+" remote east")
	backend("east", "node2")
	p.expect("with a backend", shopID, both+" local east")
	down("east", "node2")
	p.expect("after its node's death", shopID, "[192.0.2.1] remote east")
	down("west", "node1")
	p.expect("after west's death", shopID, "[192.0.2.1] none east")
	p.expect("the name server", globaldns.NameServerID, both)

	if err := p.store.Delete(t.Context(), globaldns.DeclarationsPrefix+shopID.Path()); err != nil {
		t.Fatal(err)
	}
	p.expect("without the declaration", shopID, "missing")
}

func TestPublisherIsReplaced(t *testing.T) {
	p := newPublishing(t)
	const published = "[192.0.2.1 192.0.2.2] none"
	stop := start(t, NewPublisher(p.cfg).Run)
	p.expect("with the first agent", shopID, published)
	second := NewPublisher(p.cfg)
	start(t, second.Run)
	stop()
	if err := p.store.Put(t.Context(), globaldns.DeclarationsPrefix+shopID.Path(), []byte("{")); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "the second agent reports the declaration", func() bool {
		return slices.ContainsFunc(second.Problems().Messages(), func(p string) bool { return strings.Contains(p, shopID.Path()) })
	})
	p.expect("with an invalid declaration", shopID, published)
	p.store.Wipe()
	p.declare()
	p.expect("after etcd has lost its data", shopID, published)
}

// An agent that has yet to list the API server's Services would withdraw its cluster.
func TestPublisherAwaitsBackends(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := newPublishing(t)
		var known atomic.Bool
		p.cfg.BackendsKnown = known.Load
		defer start(t, NewPublisher(p.cfg).Run)()
		for _, want := range []int{0, 2} {
			time.Sleep(2*campaignSpread + time.Millisecond)
			stored, err := p.store.List(t.Context(), globaldns.DocumentsPrefix("east"))
			if err != nil || len(stored) != want {
				t.Errorf("with backends known: %t; %d documents, %v; want %d", known.Load(), len(stored), err, want)
			}
			known.Store(true)
		}
	})
}

func TestRetire(t *testing.T) {
	for _, othersPublish := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			p := newPublishing(t)
			stop := start(t, NewPublisher(p.cfg).Run)
			time.Sleep(2 * campaignSpread)
			if !othersPublish {
				stop()
			}
			Retire(t.Context(), p.cfg)
			left, err := p.store.List(t.Context(), globaldns.DocumentsPrefix("east"))
			if _, statErr := os.Stat(p.cfg.Dir); err != nil || statErr == nil || (len(left) > 0) != othersPublish {
				t.Errorf("with another publisher: %t; %d documents are left, %v, %v", othersPublish, len(left), err, statErr)
			}
		})
	}
}
