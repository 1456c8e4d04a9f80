package history

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/version"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/observe/api"
)

var clusterIDs = map[string]uint8{"east": 1, "west": 2, "north": 3}

// bed has east's tables with the real deriver of targets, in fake time.
type bed struct {
	*testing.T
	tables  *table.Tables
	deriver *services.Deriver
	dir     string

	mu        sync.Mutex
	announced []string
	proxies   map[string]*fakeProxy
	etcd      kvstore.Status
	// certificates is nil while the agent has not read them.
	certificates []api.UsedCertificate
}

// newBed declares default/shop in all clusters, with backends in some.
func newBed(t *testing.T, annotations map[string]string, serving ...string) *bed {
	b := &bed{T: t, tables: tabletest.New(t), dir: t.TempDir(), proxies: map[string]*fakeProxy{}}
	b.etcd.Connected = true
	b.deriver = services.New(b.tables, identity.Node{Cluster: "east", ClusterID: 1, Name: "node0"}, nil, table.NewRefusals())
	tabletest.Run(t, b.deriver.Run)

	for cluster := range clusterIDs {
		b.declare(cluster, func(s *lb.Service) {
			s.Annotations = annotations
			if affinity := annotations[lb.AnnotationAffinity]; affinity != "" {
				s.Affinity = lb.Affinity(affinity)
			}
		})
		b.setReachable(cluster, true)
	}
	for _, cluster := range serving {
		b.setReady(cluster, true)
	}
	time.Sleep(time.Second)
	return b
}

func (b *bed) declare(cluster string, change func(*lb.Service)) {
	id := clusterIDs[cluster]
	tabletest.Put(b.T, b.tables, b.tables.Services, tabletest.Shop(cluster, id, fmt.Sprintf("100.64.%d.9", id), change))
}

func (b *bed) setReady(cluster string, ready bool) {
	backend := tabletest.Backend(cluster, clusterIDs[cluster], fmt.Sprintf("10.%d.0.5", clusterIDs[cluster]))
	if ready {
		tabletest.Put(b.T, b.tables, b.tables.Backends, backend)
	} else {
		tabletest.Remove(b.T, b.tables, b.tables.Backends, table.BackendKey(backend))
	}
}

func (b *bed) setReachable(cluster string, reachable bool) {
	reach := identity.Reach{Cluster: cluster, State: identity.Reachable, Since: time.Now()}
	node := identity.Liveness{Cluster: cluster, Node: "node1", State: identity.NodeAlive}
	if !reachable {
		reach.State = identity.Unreachable
		reach.Quarantined = true
		node.Quarantined = true
	}
	tabletest.Put(b.T, b.tables, b.tables.Reaches, reach)
	tabletest.Put(b.T, b.tables, b.tables.Liveness, node)
}

func (b *bed) addNode(name, release string) {
	tabletest.Put(b.T, b.tables, b.tables.Nodes, identity.Node{Cluster: "east", ClusterID: 1, Name: name, Release: release})
	tabletest.Put(b.T, b.tables, b.tables.Liveness, identity.Liveness{Cluster: "east", Node: name, State: identity.NodeAlive})
}

// addProxy gives a node a proxy, and clients that use it.
func (b *bed) addProxy(node string) *fakeProxy {
	b.proxies[node] = newFakeProxy(b.Context())
	return b.proxies[node]
}

func (b *bed) change(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

// agent is a running Recorder.
type agent struct {
	*Recorder
	t    *testing.T
	stop func()
	read int
}

func (b *bed) start(node string) *agent {
	r := New(Config{
		Tables: b.tables, Self: identity.NodeName{Cluster: "east", Node: node}, File: filepath.Join(b.dir, node),
		View: b.deriver.View, Now: time.Now, Log: slog.New(slog.DiscardHandler),
		Etcd: func() kvstore.Status {
			b.mu.Lock()
			defer b.mu.Unlock()
			return b.etcd
		},
		Certificates: func() ([]api.UsedCertificate, bool) {
			b.mu.Lock()
			defer b.mu.Unlock()
			return b.certificates, b.certificates != nil
		},
		Announce: func(e api.Event) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.announced = append(b.announced, string(e.Kind))
		},
	})

	proxies := Proxies{
		Report:  func(bool) ([]state.PortStatus, time.Time, error) { return nil, time.Time{}, nil },
		Failing: func() bool { return false },
	}
	if p := b.proxies[node]; p != nil {
		proxies = p.proxies()
	}

	ctx, cancel := context.WithCancel(b.Context())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx, proxies) }()
	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			b.Error(err)
		}
	})
	b.Cleanup(stop)
	return &agent{Recorder: r, t: b.T, stop: stop}
}

// finalDuration matches the duration at the end of a message.
var finalDuration = regexp.MustCompile(`[0-9hms]+s$`)

// sameMessage allows got's duration to be a second longer. Whether a change just misses a
// pass, and waits for the next, depends on the scheduler.
func sameMessage(got, want string) bool {
	late := finalDuration.ReplaceAllStringFunc(want, func(text string) string {
		lasted, err := time.ParseDuration(text)
		if err != nil {
			return text
		}
		return (lasted + time.Second).String()
	})
	return got == want || got == late
}

// want lets a minute pass, and compares the new events.
func (a *agent) want(messages ...string) {
	a.t.Helper()
	time.Sleep(time.Minute)
	var got []string
	for _, e := range a.NodeEvents(0).Events[a.read:] {
		got = append(got, e.Describe())
	}
	a.read += len(got)
	if !slices.EqualFunc(got, messages, sameMessage) {
		a.t.Fatalf("the new events are\n%q, want\n%q", got, messages)
	}
}

// wantKinds is want for events whose messages have durations that depend on the polls.
func (a *agent) wantKinds(kinds ...api.EventKind) {
	a.t.Helper()
	time.Sleep(time.Minute)
	events := a.NodeEvents(0).Events[a.read:]
	a.read += len(events)
	if !slices.EqualFunc(events, kinds, func(e api.Event, kind api.EventKind) bool { return e.Kind == kind }) {
		a.t.Fatalf("the new events are %+v, want the kinds %v", events, kinds)
	}
}

func (a *agent) wantTroubled(want string) {
	a.t.Helper()
	var got []string
	for _, e := range a.Services() {
		got = append(got, e.Message)
	}
	if strings.Join(got, "; ") != want {
		a.t.Fatalf("status has %q, want %q", got, want)
	}
}

func (b *bed) wantAnnounced(kinds string) {
	b.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if got := strings.Join(b.announced, " "); got != kinds {
		b.Fatalf("Kubernetes was told %q, want %q", got, kinds)
	}
}

var westFirst = map[string]string{lb.AnnotationFailover: "west,east,north"}

func TestOutageAndRepair(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, westFirst, "east", "west", "north")
		a := b.start("node1")
		a.want()

		b.setReachable("north", false)
		a.want("north is unreachable") // It is only a standby.
		b.setReachable("west", false)
		a.want("west is unreachable", "default/shop failed over to east: west is unreachable")
		a.wantTroubled("default/shop failed over to east: west is unreachable")

		b.setReady("east", false)
		a.want("default/shop is down: east has no ready backend; north is unreachable; west is unreachable")
		b.setReachable("west", true)
		a.want("west is back after 2m0s", "default/shop is served by west again after 2m0s")
		a.wantTroubled("")

		b.wantAnnounced("failover recovered")
		if a.Failovers() != 1 {
			t.Errorf("%d failovers were counted", a.Failovers())
		}
	})
}

// With WireGuard's port blocked, gossip still reaches the peer.
func TestBlockedTunnelIsALostPeer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, westFirst, "east", "west")
		probe := func(node string, lost bool) {
			l := identity.Liveness{Cluster: "west", Node: node, State: identity.NodeAlive}
			if lost {
				l.Quarantined = true
				l.Probe = identity.ProbeUnreachable
				l.ProbeFailed = time.Now()
			}
			tabletest.Put(t, b.tables, b.tables.Liveness, l)
		}
		probe("node2", false)
		tabletest.Put(t, b.tables, b.tables.Liveness, tabletest.Dead("west", "node3", true))
		a := b.start("node1")
		a.want()

		probe("node1", true)
		time.Sleep(2 * time.Second)
		probe("node2", true)
		a.want("west is unreachable", "default/shop failed over to east: west is unreachable")

		probe("node2", false)
		a.want("west is back after 1m2s")
		a.wantTroubled("default/shop failed over to east: the nodes of its backends in west do not respond")
	})
}

// An alert that fires for ever in every cluster without its own pods would be turned off.
func TestOnlyClustersThatServedAreMissed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, map[string]string{lb.AnnotationAffinity: "local"}, "west")
		a := b.start("node1")
		a.want()
		a.wantTroubled("")

		b.setReady("east", true)
		a.want("default/shop moved to east: local affinity")
		b.setReady("east", false)
		time.Sleep(settleTime / 2)
		b.setReady("east", true)
		a.want() // a rollout

		b.setReady("east", false)
		a.want("default/shop failed over to west: east has no ready backend")
		time.Sleep(forgetAfter)
		a.want("default/shop moved to west: no other cluster is expected to serve it any more")
		a.wantTroubled("")
	})
}

func TestUnreadyPodsAreMissedUntilTheyAreFixed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil, "east", "west")
		a := b.start("node1")
		a.want()

		b.declare("west", func(s *lb.Service) { s.Unready = 2 })
		b.setReady("west", false)
		a.want("default/shop failed over to east: west has no ready backend")
		time.Sleep(2 * forgetAfter)
		a.want()
		a.wantTroubled("default/shop failed over to east: west has no ready backend")
	})
}

func TestDrainIsNoFailover(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil, "east", "west")
		a := b.start("node1")
		a.want()

		tabletest.Put(t, b.tables, b.tables.Drains, identity.Drain{Cluster: "east", Drained: true, Since: time.Now()})
		a.want("east is drained", "default/shop moved to west: its backends in east are drained")
		b.setReady("east", false) // for maintenance
		a.want()
		a.wantTroubled("")

		b.setReady("east", true)
		tabletest.Put(t, b.tables, b.tables.Drains, identity.Drain{Cluster: "east", Since: time.Now()})
		a.want("east is no longer drained after 2m0s", "default/shop is served by east, west again after 2m0s")
	})
}

func TestOutageAfterNodeDrain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil, "east")
		a := b.start("node1")
		a.want()

		tabletest.Put(t, b.tables, b.tables.Liveness,
			identity.Liveness{Cluster: "east", Node: "node1", State: identity.NodeAlive, Draining: true, Quarantined: true})
		a.want("east/node1 is drained") // Its backend still serves, as the only one.
		b.setReady("east", false)
		a.want("default/shop is down: east has no ready backend")
	})
}

func TestStandbyThatWasNeverReadyIsNotMissed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil, "east")
		b.declare("west", func(s *lb.Service) { s.Unready = 2 })
		a := b.start("node1")
		a.want()
		a.wantTroubled("")
	})
}

func TestNodeEndsWhatOnlyItAnnounced(t *testing.T) {
	for _, self := range []string{"node2", "node3"} { // The hash picks only one of them.
		bubble.Test(t, func(t *testing.T) {
			other := map[string]string{"node2": "node3", "node3": "node2"}[self]
			b := newBed(t, westFirst, "east", "west")
			b.addNode(self, version.Current())
			a := b.start(self)
			a.want()

			b.setReady("west", false)
			a.want("default/shop failed over to east: west has no ready backend")
			b.addNode(other, version.Current())
			b.setReady("west", true)
			a.want("default/shop is served by west again after 1m0s")
			b.wantAnnounced("failover recovered")
		})
	}
}

func TestNodesAndUpgrades(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil)
		b.addNode("node1", "0.6.0")
		b.addNode("node2", "0.6.0")
		a := b.start("node1")
		a.want()

		tabletest.Put(t, b.tables, b.tables.Liveness, tabletest.Dead("east", "node2", true))
		a.want("east/node2 is down")
		b.addNode("node2", "0.10.0")
		a.want("east is changing versions (0.6.0, 0.10.0)", "east/node2 is back after 1m0s")
		b.addNode("node1", "0.10.0")
		a.want("east runs 0.10.0 on all nodes after 1m0s")
	})
}

func TestStoppedEtcd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil)
		b.etcd = kvstore.Status{} // Not reached yet is not down.
		a := b.start("node1")
		a.want()
		b.change(func() { b.etcd.Connected = true })
		a.want()

		b.change(func() { b.etcd = kvstore.Status{LastContact: time.Now(), LastError: "connection refused"} })
		a.want("east cannot reach its etcd")
		b.change(func() { b.etcd.Connected = true })
		a.wantKinds(api.EventEtcdReturned)
	})
}

func TestCertificateExpires(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil)
		hold := func(from, until time.Time) {
			c := api.UsedCertificate{Role: api.RoleKeyPair, NotBefore: from, NotAfter: until}
			c.ObjectRef = api.ObjectRef{Kind: "Secret", Namespace: "shop", Name: "tls"}
			b.change(func() { b.certificates = []api.UsedCertificate{c} })
		}
		issued := time.Now().Truncate(time.Hour)
		hold(issued, issued.Add(20*time.Minute))
		a := b.start("node1")
		a.want()

		time.Sleep(15 * time.Minute)
		a.want("the certificate in Secret/shop/tls expires at 2000-01-01T00:20:00Z")
		time.Sleep(3 * time.Minute)
		a.want("the certificate in Secret/shop/tls expired at 2000-01-01T00:20:00Z")

		// An agent that restarts without etcd knows the Secret only by name.
		a.stop()
		hold(time.Time{}, time.Time{})
		a = b.start("node1")
		a.read = 2
		a.want()

		hold(issued, issued.Add(time.Hour))
		a.wantKinds(api.EventCertificateRenewed)
	})
}

func TestConnectivityTestLeavesNoEvents(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil)
		var backends []lb.Backend
		for _, namespace := range []string{api.NewTestNamespace(), "causeway-test-mine"} {
			name := lb.Name{Namespace: namespace, Name: "shop"}
			address := fmt.Sprint(len(backends) + 20)
			tabletest.Put(t, b.tables, b.tables.Services, tabletest.Shop("east", 1, "100.64.1."+address, func(s *lb.Service) { s.Name = name }))

			backend := tabletest.Backend("east", 1, "10.1.0."+address)
			backend.Service = name
			tabletest.Put(t, b.tables, b.tables.Backends, backend)
			backends = append(backends, backend)
		}
		a := b.start("node1")
		a.want()

		for _, backend := range backends {
			tabletest.Remove(t, b.tables, b.tables.Backends, table.BackendKey(backend))
		}
		a.want("causeway-test-mine/shop is down: east has no ready backend")
	})
}

// Gossip needs some seconds for a verdict, in which the tables show a dead peer's backends.
func TestRestartedAgentWaitsForGossip(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, westFirst, "east", "west")
		a := b.start("node1")
		a.want()
		b.setReachable("west", false)
		a.wantKinds(api.EventPeerLost, api.EventFailover)
		a.stop()

		b.setReachable("west", true)
		tabletest.Put(t, b.tables, b.tables.Reaches, identity.Reach{Cluster: "west", State: identity.ReachUnknown})
		time.Sleep(time.Second)
		a = b.start("node1")
		a.read = 2
		time.Sleep(3 * settleTime)

		b.setReachable("west", false)
		a.want()
		a.wantTroubled("default/shop failed over to east: west is unreachable")
	})
}

func TestRestartKeepsTheStory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, westFirst, "east", "west")
		a := b.start("node1")
		a.want()
		b.setReady("west", false)
		a.want("default/shop failed over to east: west has no ready backend")
		began := a.Services()[0].At
		a.stop()

		a = b.start("node1")
		a.want("default/shop failed over to east: west has no ready backend")
		if troubled := a.Services(); len(troubled) != 1 || !troubled[0].At.Equal(began) {
			t.Fatalf("after a restart, status has %+v, want the failover of %v", troubled, began)
		}
		a.stop()

		b.setReady("west", true)
		time.Sleep(time.Second)
		a = b.start("node1")
		a.read = 1
		a.want("default/shop is served by west again (noticed when an agent started)")
		b.wantAnnounced("failover recovered")
	})
}

func TestHundredNodesDoNotFloodKubernetes(t *testing.T) {
	testenv.Release(t, testenv.Large)
	for _, period := range []time.Duration{time.Second, 20 * time.Second} {
		bubble.Test(t, func(t *testing.T) {
			b := newBed(t, westFirst, "east", "west")
			var agents []*agent
			for i := range 100 {
				b.addNode(fmt.Sprint("node", i), version.Current())
			}
			for i := range 100 {
				agents = append(agents, b.start(fmt.Sprint("node", i)))
			}
			time.Sleep(time.Minute)

			b.setReady("west", false)
			time.Sleep(time.Minute)
			b.wantAnnounced("failover")

			const changes = 15
			for i := range changes {
				b.setReady("west", i%2 == 0)
				time.Sleep(period)
			}
			time.Sleep(quietTime + time.Minute)

			var ofNodes []NodeEvents
			for _, a := range agents[:5] {
				ofNodes = append(ofNodes, a.NodeEvents(0))
			}
			var kinds []string
			for _, e := range Merge(ofNodes, time.Now()) {
				kinds = append(kinds, string(e.Kind))
			}
			b.wantAnnounced(strings.Join(kinds, " "))

			if !slices.Contains(kinds, "flapping") || len(kinds) >= changes || kinds[len(kinds)-1] != "recovered" {
				t.Errorf("with a change every %s, the events are %v", period, kinds)
			}
		})
	}
}
