package outages

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

// fakeNetwork is the path to nodes that do not respond in the tunnel.
type fakeNetwork struct {
	mu        sync.Mutex
	outside   response
	plain     bool // no encryption
	wireGuard bool // handshakes succeed
	restarted bool // without etcd
	obstacle  string
	handshake time.Time
	renewals  int
	shared    []gossip.UnreachableNodes
}

func (f *fakeNetwork) with(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fakeNetwork) Encrypts(identity.Node) bool { return !f.plain }

func (f *fakeNetwork) Of(identity.Node) string {
	if f.plain {
		return "UDP port 4789 (VXLAN)"
	}
	return "UDP port 51871 (WireGuard)"
}

func (f *fakeNetwork) Session(identity.Node) (handshake time.Time, obstacle string) {
	f.with(func() { handshake = f.handshake })
	return handshake, f.obstacle
}

func (f *fakeNetwork) renew(identity.NodeName, time.Time) {
	f.with(func() {
		f.renewals++
		if f.wireGuard {
			f.handshake = time.Now().Add(time.Millisecond)
		}
	})
}

func (f *fakeNetwork) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	var r response
	f.with(func() { r = f.outside })
	switch r {
	case accepted:
		conn, _ := net.Pipe()
		return conn, nil
	case refused:
		return nil, syscall.ECONNREFUSED
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

type fixture struct {
	*Monitor
	t      *testing.T
	tables *table.Tables
}

// newFixture returns the monitor of east/node1, with the given number of nodes in
// west. They are all alive.
func newFixture(t *testing.T, f *fakeNetwork, path identity.Path, nodes int) fixture {
	x := fixture{t: t, tables: tabletest.New(t)}
	x.Monitor = New(Config{
		Tables: Tables{
			DB: x.tables.DB, Nodes: x.tables.Nodes, Liveness: x.tables.Liveness, HasTargetsAt: x.tables.HasTargetsAt,
		},
		Self:  identity.NodeName{Cluster: "east", Node: "node1"},
		Share: func(entries []gossip.UnreachableNodes) { f.with(func() { f.shared = entries }) },
		Network: Network{
			Ports: f, VXLANPort: 4789, Renew: f.renew, Dial: f.dial, LinkDown: func(string) bool { return false },
			Unregistered: func(identity.Node) bool { return f.restarted },
			AgentPorts:   func(identity.Node) []uint16 { return []uint16{7958, 7957} },
		},
	})
	for i := 1; i <= nodes; i++ {
		tabletest.Put(t, x.tables, x.tables.Nodes, identity.Node{
			Cluster: "west", Name: fmt.Sprint("node", i), Path: path,
			Address: netip.AddrFrom4([4]byte{192, 0, byte(2 + i/256), byte(i)}),
		})
		x.set(i, identity.Liveness{})
	}
	return x
}

var failedAt = time.Date(2026, 3, 2, 9, 14, 7, 0, time.UTC)

var (
	lost    = identity.Liveness{Probe: identity.ProbeUnreachable, ProbeFailed: failedAt}
	accused = identity.Liveness{Probe: identity.ProbeUnreachable, ProbeFailed: failedAt, Accused: true}
)

func (x fixture) set(node int, l identity.Liveness) {
	l.Cluster = "west"
	l.Node = fmt.Sprint("node", node)
	if l.State == "" {
		l.State = identity.NodeAlive
	}
	tabletest.Put(x.t, x.tables, x.tables.Liveness, l)
}

type reports = map[identity.NodeName][]gossip.UnreachableNodes

func (x fixture) status(others reports) string {
	return strings.Join(Problems(x.List(others)).Messages(), "\n")
}

func (x fixture) run() {
	done := make(chan error)
	go func() { done <- x.Run(x.t.Context()) }()
	x.t.Cleanup(func() { <-done })
}

func TestPortIsNamedOnlyWithEvidence(t *testing.T) {
	for _, test := range []struct {
		name        string
		net         *fakeNetwork
		path        identity.Path
		want, ports string
	}{
		{"no route", &fakeNetwork{}, "", "no packets get through to west/node1 (192.0.2.1)", ""},
		{"rejected", &fakeNetwork{outside: refused}, "", "connections to the agent of west/node1 are refused", ""},
		{"WireGuard port", &fakeNetwork{outside: accepted}, "", "handshakes fail", "UDP port 51871 (WireGuard)"},
		{
			"host firewall", &fakeNetwork{outside: accepted, wireGuard: true}, "",
			"completes WireGuard handshakes", "UDP port 4789 (VXLAN inside WireGuard)",
		},
		{"unencrypted", &fakeNetwork{outside: accepted, plain: true}, "", "not through it", "UDP port 4789 (VXLAN)"},
		{"rebooted", &fakeNetwork{outside: accepted, wireGuard: true, restarted: true}, "", "has restarted", ""},
		{"no key", &fakeNetwork{outside: accepted, obstacle: "it has no key"}, "", "it has no key", ""},
		{"transit", &fakeNetwork{outside: accepted}, identity.PathTransit, "transit link is up", ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				x := newFixture(t, test.net, test.path, 2)
				x.set(1, lost)
				x.run()
				for range 20 { // includes repetitions of the handshake test
					time.Sleep(7 * time.Second)
					got := x.status(nil)
					if !strings.Contains(got, test.want) || !strings.Contains(got, test.ports) ||
						strings.Count(got, "UDP port") != min(len(test.ports), 1) || x.Blocked("west") != test.ports {
						t.Fatalf("got %q and the ports %q", got, x.Blocked("west"))
					}
				}
				other := identity.NodeName{Cluster: "west", Node: "node2"}
				want := strings.NewReplacer("node1", "node2", "2.1)", "2.2)").Replace(test.want)
				if got := x.Explain(t.Context(), other); !strings.Contains(got, want) {
					t.Errorf("on demand: %q", got)
				}
			})
		})
	}
}

// Other traffic passes a moment before probes restore the node.
func TestHealingBlamesNoPortAndKeepsSessions(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := &fakeNetwork{}
		x := newFixture(t, f, "", 2)
		x.set(1, lost)
		x.run()
		time.Sleep(time.Minute)
		f.with(func() { f.outside = accepted })
		for range 30 {
			time.Sleep(100 * time.Millisecond)
			if strings.Contains(x.status(nil), "port") {
				t.Fatal(x.status(nil))
			}
		}
		x.set(1, identity.Liveness{})
		time.Sleep(time.Minute)
		f.with(func() {
			if got := x.status(nil); got != "" || f.renewals > 0 || len(f.shared) > 0 {
				t.Errorf("status %q, %d renewals, shared %v", got, f.renewals, f.shared)
			}
		})
	})
}

func TestWhichPairsAreReported(t *testing.T) {
	dead := accused
	left := lost
	dead.State = identity.NodeDead
	left.State = identity.NodeLeft
	refuted := identity.Liveness{Probe: identity.ProbeReachable, Accused: true}
	for _, test := range []struct {
		name   string
		rows   []identity.Liveness
		want   string
		shared int
	}{
		{"healthy", []identity.Liveness{{}, {}}, "", 0},
		{"one", []identity.Liveness{{}, lost}, "east/node1 cannot reach west/node2 since 2026-03-02 09:14:07 UTC", 1},
		{"all", []identity.Liveness{lost, lost}, "cannot reach any node of west (west/node1 and west/node2)", 2},
		{"dead or left", []identity.Liveness{dead, left}, "", 0},
		{"the cluster is accused", []identity.Liveness{accused, accused}, "", 0},
		{"and partly reachable", []identity.Liveness{accused, refuted}, "cannot reach west/node1 since", 0},
	} {
		x := newFixture(t, &fakeNetwork{}, "", 2)
		for i, row := range test.rows {
			x.set(i+1, row)
		}
		x.set(3, lost) // saved before a restart, and removed since
		if got := x.status(nil); !strings.Contains(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
		shared := 0
		for _, entry := range report(x.failed(x.tables.DB.ReadTxn())) {
			shared += entry.Count
		}
		if shared != test.shared {
			t.Errorf("%s: %d nodes are shared, want %d", test.name, shared, test.shared)
		}
	}
}

func TestOtherNodesPairs(t *testing.T) {
	x := newFixture(t, &fakeNetwork{}, "", 3)
	others := reports{}
	targets := map[string]string{"node2": "node1", "node3": "node1", "node4": "node2", "node5": "node3"}
	for node, target := range targets {
		others[identity.NodeName{Cluster: "east", Node: node}] = []gossip.UnreachableNodes{
			{Cluster: "west", Count: 1, Nodes: []string{target}, Since: failedAt.Unix()},
		}
	}
	x.set(2, lost)
	x.set(3, accused)
	want := "east/node1 cannot reach west/node2 since 2026-03-02 09:14:07 UTC, so it avoids the backends there; " +
		"probes through the tunnel get no reply; also reported by east/node4\n" +
		"east/node2 and east/node3 cannot reach west/node1 since 2026-03-02 09:14:07 UTC, " +
		"so they avoid the backends there; for the cause, run clustermesh status on east/node2"
	if got := x.status(others); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestLargeOutageStaysShort(t *testing.T) {
	x := newFixture(t, &fakeNetwork{}, "", 400)
	for i := 1; i <= 300; i++ {
		x.set(i, lost)
	}
	others := reports{}
	for i := range gossip.MaxReporters {
		others[identity.NodeName{Cluster: "east", Node: fmt.Sprint("other", i)}] = []gossip.UnreachableNodes{
			{Cluster: "west", Count: 1, Nodes: []string{fmt.Sprint("node", 301+i)}},
		}
	}
	got := x.status(others)
	for _, want := range []string{"300 of the 400 nodes of west (west/node1, ", "and 295 more)", "each other (11)"} {
		if !strings.Contains(got, want) || len(got) > 1500 {
			t.Errorf("got %d bytes, want %q:\n%s", len(got), want, got)
		}
	}
}
