package resets

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/state"
)

var (
	clusterIDs = map[string]uint8{"east": 1, "west": 2, "north": 3}
	dbPort     = lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "db"}, Port: "sql", Protocol: l4.TCP}
	dbAddress  = lb.FrontendKey{Address: netip.MustParseAddr("100.64.0.1"), Port: 5432, Protocol: l4.TCP}
)

func dbIn(cluster string) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, clusterIDs[cluster], 0, 5}), 5432)
}

// standby is a node in west with the strict order east, west, north. It has failed
// over to west, and has a connection to each cluster.
type standby struct {
	*testing.T
	tables    *table.Tables
	failbacks *Failbacks
	stop      func()

	mu   sync.Mutex
	open map[string]connection
	// These hold up a failback.
	unsynced, silent      string
	kernelLags, proxyLags bool
	failure, proxyFailure error
	sweeps                int
	proxied               []state.Failback
}

func withStandby(t *testing.T, test func(b *standby)) {
	bubble.Test(t, func(t *testing.T) {
		b := &standby{T: t, tables: tabletest.New(t), open: map[string]connection{}}
		for cluster := range clusterIDs {
			tabletest.Put(t, b.tables, b.tables.Nodes, identity.Node{
				Cluster: cluster, Name: "node1", PodCIDRs: []netip.Prefix{netip.PrefixFrom(dbIn(cluster).Addr(), 24).Masked()},
			})
		}
		b.order(true, "east", "west", "north")
		b.target("west")
		b.target("north")
		b.start()
		defer func() { b.stop() }()

		time.Sleep(time.Minute)
		b.do(func() {
			b.sweeps = 0
			b.proxied = nil
			for cluster := range clusterIDs {
				b.open[cluster] = connection{dbAddress, dbIn(cluster)}
			}
		})
		test(b)
	})
}

func (b *standby) do(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

func (b *standby) start() {
	b.failbacks = NewFailbacks(FailbackConfig{
		Tables: b.tables, Cluster: "west", Log: slog.New(slog.DiscardHandler),
		Synced: func(cluster string) (ok bool) {
			b.do(func() { ok = cluster != b.unsynced })
			return ok
		},
		Verify: func(node identity.NodeName, _ time.Time) (ok bool) {
			b.do(func() { ok = node.Cluster != b.silent })
			return ok
		},
		Selects: func(lb.FrontendKey, uint8) (ok bool) {
			b.do(func() { ok = !b.kernelLags })
			return ok
		},
		Reset: b.reset, Proxies: []ProxyFailback{b.failBack},
	})

	ctx, cancel := context.WithCancel(b.Context())
	done := make(chan error)
	go func() { done <- b.failbacks.Run(ctx) }()
	b.stop = func() {
		cancel()
		if err := <-done; err != nil {
			b.Error(err)
		}
	}
	synctest.Wait()
}

func (b *standby) reset(_ context.Context, selects func(lb.FrontendKey, netip.AddrPort) bool) (sockets, _ int, err error) {
	var open map[string]connection
	b.do(func() {
		b.sweeps++
		open = maps.Clone(b.open)
		err = b.failure
	})
	for name, c := range open {
		if err == nil && selects(c.service, c.backend) {
			b.do(func() { delete(b.open, name) })
			sockets++
		}
	}
	return sockets, 0, err
}

func (b *standby) failBack(_ context.Context, failbacks []state.Failback) (int, []lb.PortKey, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.proxyFailure != nil {
		return 0, nil, b.proxyFailure
	}
	if b.proxyLags {
		return 0, []lb.PortKey{dbPort}, nil
	}
	b.proxied = append(b.proxied, failbacks...)
	return 1, nil, nil
}

func (b *standby) order(strict bool, clusters ...string) {
	split := &lb.Split{Strict: strict}
	for _, name := range clusters {
		split.Clusters = append(split.Clusters, lb.SplitCluster{Name: name, ID: clusterIDs[name]})
	}
	tabletest.Put(b.T, b.tables, b.tables.Frontends, lb.Frontend{FrontendKey: dbAddress, ServicePort: dbPort, Split: split})
	synctest.Wait()
}

func dbTarget(cluster string) lb.Target {
	return lb.Target{
		Port: dbPort, Address: dbIn(cluster).Addr(), Number: 5432,
		Cluster: cluster, ClusterID: clusterIDs[cluster], Node: "node1",
	}
}

func (b *standby) target(cluster string, change ...func(*lb.Target)) {
	target := dbTarget(cluster)
	for _, f := range change {
		f(&target)
	}
	tabletest.Put(b.T, b.tables, b.tables.Targets, target)
	synctest.Wait()
}

func (b *standby) remove(cluster string) {
	tabletest.Remove(b.T, b.tables, b.tables.Targets, table.TargetKey(dbTarget(cluster)))
	synctest.Wait()
}

// wantOpen checks which connections are left after some time.
func (b *standby) wantOpen(after time.Duration, names ...string) {
	b.Helper()
	time.Sleep(after)
	synctest.Wait()

	slices.Sort(names)
	b.do(func() {
		if got := slices.Sorted(maps.Keys(b.open)); !slices.Equal(got, names) {
			b.Errorf("the open connections are %q, want %q", got, names)
		}
	})
}

func TestFailbackResetsOnlyTheServicesStandbys(t *testing.T) {
	withStandby(t, func(b *standby) {
		other := dbAddress
		other.Port++
		b.do(func() {
			b.open["other Service"] = connection{other, dbIn("west")}
			b.open["direct"] = connection{backend: dbIn("west")}
			b.open["unknown backend"] = connection{dbAddress, netip.MustParseAddrPort("192.0.2.1:5432")}
			b.open["left to kube-proxy"] = connection{service: dbAddress}
		})
		b.remove("north")

		b.target("east")
		b.wantOpen(0, "east", "other Service", "direct", "unknown backend")

		b.do(func() { b.open["was connecting"] = connection{dbAddress, dbIn("west")} })
		b.wantOpen(time.Hour, "east", "other Service", "direct", "unknown backend")
		if got := b.failbacks.Counts()[pathSocket]; got != 4 || b.sweeps != kernelSweeps {
			b.Errorf("%d resets in %d sweeps, want 4 in %d", got, b.sweeps, kernelSweeps)
		}
	})
}

func TestWhatIsAFailback(t *testing.T) {
	all := []string{"east", "west", "north"}
	for name, c := range map[string]struct {
		change func(*standby)
		open   []string
	}{
		"the order is edited":      {func(b *standby) { b.order(true, "north", "west", "east") }, []string{"north"}},
		"the standby is promoted":  {func(b *standby) { b.order(true, "west", "east"); b.target("east") }, []string{"west"}},
		"no cluster is listed":     {func(b *standby) { b.order(true, "east") }, all},
		"the order is not strict":  {func(b *standby) { b.order(false, all...); b.target("east") }, all},
		"a failover":               {func(b *standby) { b.remove("west") }, all},
		"a terminating primary":    {func(b *standby) { b.target("east", func(t *lb.Target) { t.Terminating = true }) }, all},
		"a primary on a dead node": {func(b *standby) { b.target("east", func(t *lb.Target) { t.Quarantined = true }) }, all},
		"a drain": {func(b *standby) {
			b.target("west", func(t *lb.Target) {
				t.Drained = true
				t.Quarantined = true
			})
		}, all},
		"a drained last resort": {func(b *standby) {
			for _, cluster := range []string{"west", "north", "east"} {
				b.target(cluster, func(t *lb.Target) { t.Drained = true })
			}
		}, all},
		"another backend of the active cluster": {func(b *standby) {
			b.target("west", func(t *lb.Target) { t.Number++ })
		}, all},
		"the active cluster's only backend is replaced": {func(b *standby) {
			txn := b.tables.DB.WriteTxn(b.tables.Targets)
			next := dbTarget("west")
			next.Number++
			if err := errors.Join(table.Remove(txn, b.tables.Targets, table.TargetKey(dbTarget("west"))),
				table.Write(txn, b.tables.Targets, table.TargetKey(next), next)); err != nil {
				b.Error(err)
			}
			txn.Commit()
		}, []string{"east", "west"}},
		"while the agent was down": {func(b *standby) {
			b.stop()
			b.target("east")
			b.start()
			b.wantOpen(settleTime-time.Millisecond, all...)
		}, []string{"east"}},
	} {
		t.Run(name, func(t *testing.T) {
			withStandby(t, func(b *standby) {
				c.change(b)
				b.wantOpen(time.Second, slices.Clone(c.open)...)
				b.wantOpen(time.Hour, slices.Clone(c.open)...)
			})
		})
	}
}

func TestFailbackFindsRemovedBackends(t *testing.T) {
	withStandby(t, func(b *standby) {
		external := dbTarget("west")
		pod := netip.MustParseAddrPort("172.16.0.7:5432")
		external.Address = netip.MustParseAddr("192.0.2.1")
		external.Node = ""
		tabletest.Put(t, b.tables, b.tables.Targets, external)
		synctest.Wait()
		tabletest.Remove(t, b.tables, b.tables.Targets, table.TargetKey(external))

		tabletest.Put(t, b.tables, b.tables.Peers, table.Peer{Name: "north"})
		tabletest.Put(t, b.tables, b.tables.Addresses,
			identity.Address{Cluster: "north", Node: "node1", Prefix: netip.PrefixFrom(pod.Addr(), 32)})
		b.do(func() {
			b.open["external"] = connection{dbAddress, netip.AddrPortFrom(external.Address, 5432)}
			b.open["without a pod CIDR"] = connection{dbAddress, pod}
		})

		b.target("east")
		b.wantOpen(0, "east")
	})
}

func TestFailbackWaitsUntilItIsSafe(t *testing.T) {
	for name, hold := range map[string]func(*standby){
		"the primary is not synced":     func(b *standby) { b.unsynced = "east" },
		"the own cluster is not synced": func(b *standby) { b.unsynced = "west" },
		"the primary has not replied":   func(b *standby) { b.silent = "east" },
		"the kernel selects another":    func(b *standby) { b.kernelLags = true },
		"the sweep fails":               func(b *standby) { b.failure = errors.New("no sock_diag") },
	} {
		for _, recovers := range []bool{true, false} {
			t.Run(name, func(t *testing.T) {
				withStandby(t, func(b *standby) {
					b.do(func() {
						delete(b.open, "north")
						hold(b)
					})
					b.target("east")
					b.wantOpen(time.Minute, "east", "west")
					if got := strings.Join(b.failbacks.Problems().Messages(), ""); strings.Contains(got, "no sock_diag") != (b.failure != nil) {
						b.Errorf("the problems are %q", got)
					}

					open := []string{"east"}
					if !recovers {
						b.remove("east")
						open = append(open, "west")
					}
					b.do(func() {
						b.unsynced = ""
						b.silent = ""
						b.kernelLags = false
						b.failure = nil
					})
					b.wantOpen(minRepeatInterval+time.Second, open...)
					if got := b.failbacks.Problems().Messages(); recovers && len(got) > 0 {
						b.Errorf("the problems are still %q", got)
					}
				})
			})
		}
	}
}

// A gateway's backend needs no frontend.
func TestFailbackWaitsForTheProxies(t *testing.T) {
	withStandby(t, func(b *standby) {
		tabletest.Remove(t, b.tables, b.tables.Frontends, dbAddress.String())
		tabletest.Put(t, b.tables, b.tables.RoutedPorts, lb.RoutedPort{
			Port: dbPort, Options: lb.L7Options{Failover: []string{"east", "west"}, StrictFailover: true}})
		time.Sleep(time.Minute)

		b.do(func() {
			b.proxyLags = true
			b.proxied = nil
		})
		b.target("east")
		time.Sleep(time.Second)
		b.do(func() { b.proxyLags = false })
		time.Sleep(time.Hour)

		b.do(func() {
			if want := []state.Failback{{Port: dbPort, Cluster: "east"}}; !slices.Equal(b.proxied, want) || b.sweeps > 0 {
				b.Errorf("the proxies did %v and the kernel had %d sweeps; want %v and none", b.proxied, b.sweeps, want)
			}
		})
	})
}

// The kernel's sweeps succeed in the meantime.
func TestProxysFailureIsReportedUntilItEnds(t *testing.T) {
	withStandby(t, func(b *standby) {
		tabletest.Put(t, b.tables, b.tables.RoutedPorts, lb.RoutedPort{
			Port: dbPort, Options: lb.L7Options{Failover: []string{"east", "west", "north"}, StrictFailover: true}})
		time.Sleep(time.Minute)

		b.do(func() { b.proxyFailure = errors.New("404 Not Found") })
		b.target("east")
		for range 100 {
			b.wantOpen(sweepAgain/2, "east")
			if got := b.failbacks.Problems().Messages(); len(got) != 1 || !strings.Contains(got[0], "404") {
				b.Fatalf("the problems are %q", got)
			}
		}

		b.do(func() { b.proxyFailure = nil })
		b.wantOpen(minRepeatInterval, "east")
		if got := b.failbacks.Problems(); len(got) > 0 {
			b.Errorf("the problems are still %q", got)
		}
	})
}
