package fanout

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/peering"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/overview"
)

// reporting makes a node's status have some problems.
func reporting(problems ...api.Problem) func(*Config, *peering.Config) {
	return func(cfg *Config, _ *peering.Config) {
		self := cfg.Self
		cfg.Status = func(bool) *api.Status {
			s := &api.Status{Cluster: self.Cluster, Node: self.Node, Version: version.Current()}
			s.AddProblems(problems...)
			s.OK = len(s.Problems) == 0
			return s
		}
	}
}

var (
	diskFull = api.Problem{ID: problem.StateDir, Message: "cannot write to the state directory"}
	lossy    = api.Problem{
		ID: problem.PacketLoss, Message: "3% packet loss to cluster west", Degraded: true,
		Subject: problem.Subject{Kind: problem.Cluster, Name: "west"},
	}
)

// silence makes a node accept connections and never answer, as a frozen agent does.
func (n *node) silence() {
	t := n.cluster.t
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	n.setEndpoint(listener.Addr())
}

// statusWithout returns the first status in which only some nodes are silent. A busy machine
// can make any node late.
func (n *node) statusWithout(silent int) *api.Status {
	t := n.cluster.t
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); ; {
		s, err := n.Status(t.Context())
		must(t, err)
		if len(s.Findings.Silent) == silent {
			return s
		}
		if time.Now().After(deadline) {
			t.Fatalf("want %d silent nodes, got %v", silent, s.Findings.Silent)
		}
	}
}

func TestEveryNodeGivesTheClustersStatus(t *testing.T) {
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	nodes := []*node{
		east.addNode("node1", reporting(lossy)), east.addNode("node2", reporting(diskFull, lossy)),
		east.addNode("node3", reporting(lossy)),
	}

	want := []string{
		"cannot write to the state directory (reported by east/node2)",
		"3% packet loss to cluster west (reported by all 3 nodes)",
	}
	for _, n := range nodes {
		s := n.statusWithout(0)
		if got := slices.Concat(s.Problems, s.Degraded); s.OK || !slices.Equal(got, want) {
			t.Errorf("%s: ok is %t, with %q", n.name, s.OK, got)
		}
	}
}

func TestNodesThatDoNotAnswerAreUnknown(t *testing.T) {
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	asked := east.addNode("node1", reporting(), func(cfg *Config, _ *peering.Config) {
		cfg.Nodes = func(cluster string) []Node {
			return append(east.listNodes(cluster),
				Node{Name: "dead", Down: "the node is dead"}, Node{Name: "retired", Left: true},
				Node{Name: "old", Version: version.Previous})
		}
	})
	east.addNode("healthy", reporting())
	east.addNode("stopped", reporting()).stop()
	east.addNode("frozen", reporting()).silence()
	east.addNode("stuck", func(_ *Config, served *peering.Config) {
		served.AnswerFlows = func(ctx context.Context, _ string, _ []byte, _ func([]byte) error) error {
			<-ctx.Done()
			return ctx.Err()
		}
	})

	s := asked.statusWithout(4)
	const unknown = "the state of east/dead, east/frozen, east/stopped, east/stuck is unknown"
	if s.OK || len(s.Problems) != 1 || !strings.HasPrefix(s.Problems[0], unknown) {
		t.Errorf("ok is %t, with %q", s.OK, s.Problems)
	}
	if len(s.Degraded) != 1 || !strings.HasSuffix(s.Degraded[0], "east/old") {
		t.Errorf("the node of the previous release is not named: %q", s.Degraded)
	}
}

func TestPanicInACheckOnlyFailsThatNodesAnswer(t *testing.T) {
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	asked := east.addNode("node1", reporting())
	broken := east.addNode("node2", func(cfg *Config, _ *peering.Config) {
		cfg.Status = func(bool) *api.Status { panic("a bug") }
	})

	if s := asked.statusWithout(1); s.OK || s.Findings.Silent[0].Node != "east/node2" {
		t.Errorf("ok is %t, with %q", s.OK, s.Problems)
	}
	if _, err := broken.Status(t.Context()); err == nil || !strings.Contains(err.Error(), "a bug") {
		t.Errorf("the node itself returns %v", err)
	}
}

func TestCostlyViewsAreNotMadeForEachPoll(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const cost = 200 * time.Millisecond
		var spent time.Duration
		m := New(Config{ServiceViews: func(string) []api.ServiceView {
			time.Sleep(cost)
			spent += cost
			return nil
		}})

		began := time.Now()
		for range 60 {
			_, err := m.differenceFrom(t.Context(), "", nil)
			must(t, err)
			time.Sleep(time.Second / 2)
		}
		if total := time.Since(began); spent > total/8 || spent < total/20 {
			t.Errorf("the views took %s of %s", spent, total)
		}
	})
}

func TestFewNodesAskThePeers(t *testing.T) {
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	refreshed := make([]atomic.Bool, statusWitnesses+3)
	for i := range refreshed {
		east.addNode(fmt.Sprintf("node%02d", i), reporting(), func(cfg *Config, _ *peering.Config) {
			status := cfg.Status
			cfg.Status = func(refresh bool) *api.Status {
				refreshed[i].Store(refresh)
				return status(refresh)
			}
		})
	}

	east.nodes[0].statusWithout(0)
	for i := range refreshed {
		if got := refreshed[i].Load(); got != (i < statusWitnesses) {
			t.Errorf("node %d has asked the peers: %t", i, got)
		}
	}
}

func TestPeersCannotPoll(t *testing.T) {
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	n := east.addNode("node1", reporting(diskFull), serving(sharesOf("cart", "east")))
	west.addNode("node1")
	connect(east, west)

	for _, op := range []operation{readStatus, readServices} {
		encoded, err := json.Marshal(request{Operation: op})
		must(t, err)
		err = n.Answer(t.Context(), "west", encoded, func(item []byte) error {
			t.Errorf("%s: a peer got %s", op, item)
			return nil
		})
		if err == nil {
			t.Errorf("%s: a peer's poll is not rejected", op)
		}
	}
}

// sharesOf returns a view in which one cluster serves a Service. Only east should.
func sharesOf(service, cluster string) api.ServiceView {
	s := &api.Serving{Clusters: []string{cluster}, Shares: map[string]float64{cluster: 1}, Reason: "local"}
	if cluster != "east" {
		s.Reason = "failover"
		s.Code = lb.CodeFailover
	}
	return api.ServiceView{Port: lb.PortKey{Service: lb.Name{Namespace: "shop", Name: service}}, Level: api.LevelL4, Serving: s}
}

func serving(views ...api.ServiceView) func(*Config, *peering.Config) {
	return func(cfg *Config, _ *peering.Config) {
		cfg.ServiceViews = func(string) []api.ServiceView { return views }
	}
}

func TestEveryNodeGivesTheClustersShares(t *testing.T) {
	cart := sharesOf("cart", "east")
	web := sharesOf("web", "east")
	routed := sharesOf("cart", "east")
	routed.Level = "gateway"

	east := newCluster(t, "east", 1, "10.1.0.0/16")
	east.addNode("node1", serving(cart, web, routed))
	east.addNode("node2", serving(cart, sharesOf("web", "west")))
	east.addNode("node3", serving(cart, web))

	want := []string{
		"cart L4 100% east (local) on all 3 nodes", "cart gateway 100% east (local) on east/node1",
		"web L4 100% west (failover) on east/node2", "web L4 100% east (local) on east/node1, east/node3",
	}
	for _, n := range east.nodes {
		var services []api.Service
		for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); {
			services = []api.Service{
				{Name: cart.Port.Service},
				{Name: web.Port.Service, Frontends: []api.Frontend{{ServicePort: web.Port, Serving: web.Serving}}},
			}
			views, err := n.ServiceViews(t.Context(), "")
			must(t, err)
			views.Apply(services)
			if services[0].Unanswered.Count == 0 {
				break
			}
		}

		var got []string
		for _, v := range slices.Concat(services[0].Views, services[1].Views) {
			got = append(got, fmt.Sprint(v.Port.Service.Name, " ", v.Level, " ", v.Serving, " on ", v.Nodes))
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q", n.name, got)
		}
		if summary := overview.ServedFrom(&services[1]); summary.Code != lb.CodeFailover {
			t.Errorf("%s: the summary hides the failover: %v", n.name, summary)
		}
	}
}

// BenchmarkStatusOf1000Nodes polls real peering servers over loopback, with mTLS. Ten nodes are
// frozen and ten are stopped. The first poll has to connect to each, and this one process does
// the work of both sides.
func BenchmarkStatusOf1000Nodes(b *testing.B) {
	const size, silent = 1000, 20
	setUp := time.Now()
	east := newCluster(b, "east", 1, "10.1.0.0/16")
	for i := range size {
		problems := []api.Problem{lossy}
		if i == size/2+2 {
			problems = append(problems, diskFull)
		}
		east.launchNode(fmt.Sprintf("node%04d", i), reporting(problems...))
	}

	for i, n := range east.nodes {
		n.awaitCertificate()
		switch i % (2 * size / silent) {
		case 1:
			n.silence()
		case 3:
			n.stop()
		}
	}

	// Go prints nothing of a benchmark until it has ended.
	fmt.Fprintf(os.Stderr, "started %d nodes in %s\n", size, time.Since(setUp).Round(time.Millisecond))
	b.Cleanup(east.stopAll)

	ask := func() (missed int) {
		s, _, err := east.nodes[0].pollStatus(b.Context())
		must(b, err)
		missed = len(s.Findings.Silent) - silent
		if missed > 0 {
			b.Errorf("%d healthy nodes count as silent", missed)
		}
		if missed == 0 && (len(s.Problems) != 2 || !strings.Contains(s.Problems[0], "east/node0502") || len(s.Degraded) != 1) {
			b.Fatalf("got %q and %q", s.Problems, s.Degraded)
		}
		return missed
	}

	began := time.Now()
	missedFirst := ask()
	first := time.Since(began)

	// The transport remembers a timeout briefly, so only some polls wait for the frozen nodes.
	var slowest time.Duration
	missed := 0
	for b.Loop() {
		began := time.Now()
		missed = max(missed, ask())
		slowest = max(slowest, time.Since(began))
	}
	b.ReportMetric(first.Seconds(), "first-s")
	b.ReportMetric(float64(missedFirst), "first-missed-nodes")
	b.ReportMetric(slowest.Seconds(), "slowest-s")
	b.ReportMetric(float64(missed), "missed-nodes")
}
