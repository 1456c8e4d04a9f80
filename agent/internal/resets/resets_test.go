package resets

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/state"
)

var (
	self    = identity.NodeName{Cluster: "east", Node: "node1"}
	victim  = identity.NodeName{Cluster: "west", Node: "node1"}
	backend = netip.MustParseAddrPort("10.2.1.5:5432")
)

type connection struct {
	service lb.FrontendKey
	backend netip.AddrPort
}

// fixture has services with one backend on victim, and a connection to each.
type fixture struct {
	*testing.T
	tables *table.Tables
	resets *Resets
	stop   func()
	file   string
	began  time.Time

	mu       sync.Mutex
	open     map[string]connection
	ended    map[string]time.Duration // since began
	sweeps   int
	failure  error
	reported []state.Outage
}

func withFixture(t *testing.T, test func(b *fixture)) {
	bubble.Test(t, func(t *testing.T) {
		b := &fixture{
			T: t, tables: tabletest.New(t), file: filepath.Join(t.TempDir(), "outages.json"), began: time.Now(),
			open: map[string]connection{}, ended: map[string]time.Duration{},
		}
		tabletest.Put(t, b.tables, b.tables.Nodes, identity.Node{
			Cluster: "west", Name: "node1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.2.1.0/24")},
		})
		tabletest.Put(t, b.tables, b.tables.Peers, table.Peer{Name: victim.Cluster})
		b.service("default", "", backend)
		b.set(identity.NodeAlive)
		b.start()
		defer func() { b.stop() }()
		test(b)
	})
}

func (b *fixture) start() {
	b.resets = New(Config{
		Tables: b.tables, Self: self, File: b.file, Log: slog.New(slog.DiscardHandler),
		View: func(read statedb.ReadTxn, name lb.Name) lb.ServiceView {
			return lb.ServiceView{Self: self.Cluster, Declared: b.tables.ServicesNamed(read, name)}
		},
		Sockets:  b.sweep,
		External: func(context.Context, Rule) ([]netip.Addr, error) { return nil, nil },
		Proxies: func(_ context.Context, outages []state.Outage, _ []int) error {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.reported = outages
			return nil
		},
	})
	ctx, cancel := context.WithCancel(b.Context())
	done := make(chan error)
	go func() { done <- b.resets.Run(ctx) }()
	b.stop = func() {
		cancel()
		if err := <-done; err != nil {
			b.Error(err)
		}
	}
	synctest.Wait()
}

func (b *fixture) sweep(rule Rule) (backends []netip.Addr, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sweeps++
	if b.failure != nil {
		return nil, b.failure
	}
	for name, c := range b.open {
		if _, due := rule(c.service, c.backend); due {
			b.ended[name] = time.Since(b.began)
			delete(b.open, name)
			backends = append(backends, c.backend.Addr())
		}
	}
	return backends, nil
}

func (b *fixture) locked(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

// service declares a service and connects to it. A name that begins with
// "headless" makes it headless.
func (b *fixture) service(name, timeout string, at netip.AddrPort) {
	s := lb.Service{
		Cluster: "west", Name: lb.Name{Namespace: "shop", Name: name}, Global: true,
		Headless: strings.HasPrefix(name, "headless"),
	}
	if timeout != "" {
		s.Annotations = map[string]string{lb.AnnotationDeadTimeout: timeout}
	}
	port := lb.PortKey{Service: s.Name, Port: "db", Protocol: l4.TCP}
	tabletest.Put(b.T, b.tables, b.tables.Services, s)
	tabletest.Put(b.T, b.tables, b.tables.Targets, lb.Target{
		Port: port, Address: at.Addr(), Number: at.Port(), Cluster: victim.Cluster,
		Node: victim.Node,
	})
	c := connection{backend: at}
	if !s.Headless {
		c.service = lb.FrontendKey{
			Address: netip.MustParseAddr("100.64.0.1"),
			Port:    uint16(1 + b.tables.Frontends.NumObjects(b.tables.DB.ReadTxn())), Protocol: l4.TCP,
		}
		tabletest.Put(b.T, b.tables, b.tables.Frontends, lb.Frontend{FrontendKey: c.service, ServicePort: port})
	}
	b.locked(func() { b.open[name] = c })
}

func (b *fixture) set(s identity.LivenessState, change ...func(*identity.Liveness)) {
	row := identity.Liveness{
		Cluster: victim.Cluster, Node: victim.Node, State: s,
		Quarantined: s == identity.NodeSuspect || s == identity.NodeDead,
	}
	for _, f := range change {
		f(&row)
	}
	tabletest.Put(b.T, b.tables, b.tables.Liveness, row)
	synctest.Wait()
}

func (b *fixture) reach(s identity.ReachState) {
	tabletest.Put(b.T, b.tables, b.tables.Reaches, identity.Reach{Cluster: victim.Cluster, State: s})
	synctest.Wait()
}

// forget removes the victim and its backends from the tables.
func (b *fixture) forget() {
	for row := range b.tables.Targets.All(b.tables.DB.ReadTxn()) {
		tabletest.Remove(b.T, b.tables, b.tables.Targets, table.TargetKey(row.Object))
	}
	tabletest.Remove(b.T, b.tables, b.tables.Nodes, victim.String())
	tabletest.Remove(b.T, b.tables, b.tables.Liveness, victim.String())
	synctest.Wait()
}

// want lets two hours pass, and checks in which second each connection was reset.
func (b *fixture) want(seconds map[string]int) {
	b.Helper()
	time.Sleep(2 * time.Hour)
	got := map[string]int{}
	b.locked(func() {
		for name, at := range b.ended {
			got[name] = int(at / time.Second)
		}
	})
	if !maps.Equal(got, seconds) {
		b.Errorf("connections were reset after %v seconds, want %v", got, seconds)
	}
}

func TestEachServiceHasItsOwnTimeout(t *testing.T) {
	withFixture(t, func(b *fixture) {
		b.service("quick", "2s", backend)
		b.service("patient", "1h", backend)
		b.service("never", "0s", backend)
		b.service("outside the pod CIDR", "", netip.MustParseAddrPort("[fd00::5]:5432"))
		b.service("headless", "3s", netip.MustParseAddrPort("10.2.1.6:5432"))
		b.service("headless beside never", "", backend)
		b.locked(func() {
			b.open["direct"] = connection{backend: netip.MustParseAddrPort("10.2.1.5:22")}
			b.open["removed earlier"] = connection{b.open["default"].service, netip.MustParseAddrPort("10.2.1.77:5432")}
			b.open["on a live node"] = connection{b.open["default"].service, netip.MustParseAddrPort("10.2.2.5:5432")}
		})
		b.set(identity.NodeSuspect)
		time.Sleep(5 * time.Second)
		b.set(identity.NodeDead)
		b.want(map[string]int{
			"quick": 2, "headless": 3, "default": 10, "outside the pod CIDR": 10, "removed earlier": 10,
			"patient": 3600,
		})
		if got := b.resets.Counts()[pathSocket]; got != 6 {
			b.Errorf("%d resets were counted, want 6", got)
		}
	})
}

func TestWhatCountsAsDead(t *testing.T) {
	drained := func(l *identity.Liveness) {
		l.Draining = true
		l.Quarantined = true
	}
	quarantined := func(l *identity.Liveness) { l.Quarantined = true }
	for name, c := range map[string]struct {
		fault func(*fixture)
		dead  bool
	}{
		"unreachable cluster":    {func(b *fixture) { b.reach(identity.Unreachable) }, true},
		"drained, then dead":     {func(b *fixture) { b.set(identity.NodeDead, drained) }, true},
		"silent without agents":  {func(b *fixture) { b.reach(identity.ReachControlPlaneDown); b.set(identity.NodeAlive, quarantined) }, true},
		"dead agent":             {func(b *fixture) { b.set(identity.NodeAgentDown) }, false},
		"all agents dead":        {func(b *fixture) { b.reach(identity.ReachControlPlaneDown) }, false},
		"drained":                {func(b *fixture) { b.set(identity.NodeAlive, drained) }, false},
		"drained without agents": {func(b *fixture) { b.reach(identity.ReachControlPlaneDown); b.set(identity.NodeAlive, drained) }, false},
		"drained and stopped":    {func(b *fixture) { b.set(identity.NodeLeft, drained) }, false},
		"repeated short partitions": {func(b *fixture) {
			for range 3 {
				b.reach(identity.Unreachable)
				time.Sleep(9 * time.Second)
				b.reach(identity.Reachable)
			}
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(b *fixture) {
				c.fault(b)
				if c.dead {
					b.want(map[string]int{"default": 10})
					return
				}
				b.want(nil)
				if _, err := os.Stat(b.file); b.sweeps > 0 || err == nil {
					b.Errorf("%d sweeps and file error %v, want no work", b.sweeps, err)
				}
			})
		})
	}
}

func TestNodeRemovedBeforeTheTimeout(t *testing.T) {
	withFixture(t, func(b *fixture) {
		b.service("patient", "1m", netip.MustParseAddrPort("192.168.0.5:5432"))
		b.set(identity.NodeDead)
		time.Sleep(time.Second)
		b.forget()
		b.want(map[string]int{"default": 10, "patient": 60})
		if want := []state.Outage{
			{Cluster: "west", Node: "node1", Lasted: time.Minute, Silence: time.Minute},
		}; !slices.Equal(b.reported, want) {
			b.Errorf("the proxies were last told %v, want %v", b.reported, want)
		}
	})
}

// With only dead backends, a service still gets connection attempts.
func TestSweepsRepeatWhileTheNodeIsDead(t *testing.T) {
	withFixture(t, func(b *fixture) {
		b.set(identity.NodeDead)
		time.Sleep(12 * time.Second)
		b.service("late", "", backend)
		b.want(map[string]int{"default": 10, "late": 15})
		b.locked(func() {
			if b.sweeps > 200 {
				b.Errorf("%d sweeps in two hours, want about one a minute", b.sweeps)
			}
		})
	})
}

func TestRestartDuringTheTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		down  time.Duration
		after func(*fixture)
		want  map[string]int
	}{
		"still dead":               {time.Second, func(b *fixture) { b.set(identity.NodeDead) }, map[string]int{"default": 10}},
		"its etcd is dead too":     {time.Second, (*fixture).forget, map[string]int{"default": 10}},
		"down past the timeout":    {20 * time.Second, func(b *fixture) { b.set(identity.NodeDead) }, map[string]int{"default": 26}},
		"recovered":                {20 * time.Second, func(*fixture) {}, nil},
		"down for too long to say": {10 * time.Minute, func(b *fixture) { b.set(identity.NodeDead) }, map[string]int{"default": 614}},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(b *fixture) {
				b.set(identity.NodeSuspect)
				time.Sleep(3 * time.Second)
				b.stop()
				time.Sleep(c.down)
				b.set(identity.NodeAlive) // what gossip assumes at first
				b.start()
				time.Sleep(time.Second)
				c.after(b)
				b.want(c.want)
			})
		})
	}
}

// The node may have recovered while the agent was stopped by a signal or frozen.
func TestSuspendedAgentWaitsForGossip(t *testing.T) {
	withFixture(t, func(b *fixture) {
		b.stop()
		b.stop = func() {}
		b.set(identity.NodeDead)
		r := b.resets
		read := b.tables.DB.ReadTxn()
		r.changed[victim] = struct{}{}
		r.wakeAt = r.step(b.Context(), read, time.Now())
		time.Sleep(time.Minute)
		if next := r.step(b.Context(), read, time.Now()); b.sweeps > 0 || time.Until(next) != settleTime {
			b.Errorf("%d sweeps on resuming, and the next in %s; want none for %s",
				b.sweeps, time.Until(next), settleTime)
		}
	})
}

func TestFailedSweepIsReportedAndRetried(t *testing.T) {
	withFixture(t, func(b *fixture) {
		b.locked(func() { b.failure = errors.New("no sock_diag") })
		b.set(identity.NodeDead)
		time.Sleep(11 * time.Second)
		if got := b.resets.Problems().Messages(); len(got) != 1 || !strings.Contains(got[0], "no sock_diag") {
			b.Errorf("the problems are %q", got)
		}
		b.locked(func() { b.failure = nil })
		b.want(map[string]int{"default": 15})
		if got := b.resets.Problems(); len(got) > 0 {
			b.Errorf("the problems are still %q", got)
		}
	})
}

func TestOwnProbesDecide(t *testing.T) {
	t.Run("only this node has lost it", func(t *testing.T) {
		withFixture(t, func(b *fixture) {
			b.set(identity.NodeAlive, probed(identity.ProbeUnreachable))
			b.want(map[string]int{"default": 10})
		})
	})
	for _, s := range []identity.ProbeState{identity.ProbeReachable, identity.ProbePending} {
		t.Run("accused, but "+string(s), func(t *testing.T) {
			withFixture(t, func(b *fixture) {
				b.reach(identity.Unreachable)
				b.set(identity.NodeDead, probed(s))
				b.want(nil)
			})
		})
	}
	t.Run("the timeout runs during verification", func(t *testing.T) {
		withFixture(t, func(b *fixture) {
			b.service("quick", "1s", backend)
			b.set(identity.NodeDead, probed(identity.ProbePending))
			time.Sleep(2 * time.Second)
			b.set(identity.NodeDead, probed(identity.ProbeUnreachable))
			b.want(map[string]int{"quick": 2, "default": 10})
		})
	})
}

func probed(s identity.ProbeState) func(*identity.Liveness) {
	return func(l *identity.Liveness) { l.Probe = s }
}

// Such a row exists only for the verdict, and disappears with it.
func TestNodeRecoversBeforeGossipListsIt(t *testing.T) {
	withFixture(t, func(b *fixture) {
		b.set(identity.NodeAlive, probed(identity.ProbePending))
		time.Sleep(time.Second)
		tabletest.Remove(b.T, b.tables, b.tables.Liveness, victim.String())
		b.want(nil)
	})
}

// The verdict on a removed node may disappear before gossip's row does.
func TestUnreachableNodeRemovedBeforeTheTimeout(t *testing.T) {
	withFixture(t, func(b *fixture) {
		b.set(identity.NodeAlive, probed(identity.ProbeUnreachable))
		time.Sleep(time.Second)
		tabletest.Remove(b.T, b.tables, b.tables.Nodes, victim.String())
		b.set(identity.NodeAlive)
		b.forget()
		b.want(map[string]int{"default": 10})
	})
}

// Connections that got a packet while the path was briefly back would otherwise
// count as responding for the rest of the outage.
func TestBriefRecoveryRestartsTheOutage(t *testing.T) {
	withFixture(t, func(b *fixture) {
		b.set(identity.NodeAlive, probed(identity.ProbeUnreachable))
		time.Sleep(7 * time.Second)
		b.set(identity.NodeAlive, probed(identity.ProbePending))
		time.Sleep(time.Second)
		b.set(identity.NodeAlive, probed(identity.ProbeUnreachable))
		time.Sleep(11 * time.Second)
		b.locked(func() {
			if len(b.reported) != 1 || b.reported[0].Silence != 10*time.Second {
				b.Errorf("the proxies were told %v, want a silence of 10s", b.reported)
			}
		})
		b.want(map[string]int{"default": 18})
	})
}

// A revoked node has a dead row without probes, and is not in the nodes table.
func TestRevokedNode(t *testing.T) {
	withFixture(t, func(b *fixture) {
		tabletest.Remove(b.T, b.tables, b.tables.Nodes, victim.String())
		b.set(identity.NodeDead)
		b.want(map[string]int{"default": 10})
	})
}

func TestNodeThatLeavesAlive(t *testing.T) {
	for name, c := range map[string]struct {
		staysPeer, returns bool
		want               map[string]int
	}{
		"its cluster is disconnected": {want: map[string]int{"default": 0, "patient": 0}},
		"it is deleted":               {staysPeer: true, want: map[string]int{"default": 10}},
		"it is back at once":          {staysPeer: true, returns: true, want: map[string]int{}},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(b *fixture) {
				b.service("patient", "1h", backend)
				b.service("never", "0s", backend)
				if !c.staysPeer {
					tabletest.Remove(t, b.tables, b.tables.Peers, victim.Cluster)
				}

				b.forget()
				if c.returns {
					tabletest.Put(t, b.tables, b.tables.Nodes, identity.Node{Cluster: victim.Cluster, Name: victim.Node})
				}
				b.want(c.want)
			})
		})
	}
}
