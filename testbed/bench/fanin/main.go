//go:build linux

// Command fanin measures the load that a large mesh puts on its etcds and on the
// links between its clusters. It runs one real etcd process per cluster and, in
// this process, the control plane of every agent: followers, tables, proxies,
// heartbeats and identities. There is no datapath and no gossip.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"slices"
	"syscall"
	"text/tabwriter"
	"time"

	"causeway/kvstore"
	"causeway/testbed/internal/benchgate"
)

// propagationGate is for the p99 in ms. That depends on the machine's CPUs, and
// is recorded only for two sizes.
func propagationGate(o options) benchgate.Gate {
	g := benchgate.Gate{Target: 100, Tolerance: 1, LowerIsBetter: true}
	if o.clusters == 5 {
		g.Recorded = map[int]float64{20: 38, 100: 281}[o.nodes]
	}
	return g
}

type options struct {
	clusters, nodes, identities, changes int
	idle                                 time.Duration
	direct                               bool
}

func main() {
	var o options
	flag.IntVar(&o.clusters, "clusters", 5, "number of clusters, 2 to 50")
	flag.IntVar(&o.nodes, "nodes", 100, "nodes per cluster, 1 to 250")
	flag.IntVar(&o.identities, "identities", 5, "label sets per node")
	flag.IntVar(&o.changes, "changes", 100, "endpoint changes to measure")
	flag.DurationVar(&o.idle, "idle", 30*time.Second, "how long to measure the idle load")
	flag.BoolVar(&o.direct, "direct", false, "the baseline: every agent watches and polls every etcd itself")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	if config := os.Getenv(etcdEnv); config != "" {
		err = serveEtcd(ctx, config)
	} else {
		err = run(ctx, o)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "fanin:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	if o.identities < 1 || o.clusters < 2 || o.clusters > 50 || o.nodes < 1 || o.nodes > 250 || o.changes < 1 || o.changes > 200*o.nodes || o.idle <= 0 {
		return fmt.Errorf("an option is out of range: see -help")
	}
	dir, err := os.MkdirTemp("", "causeway-fanin")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	m, err := newMesh(ctx, o, dir)
	defer m.close()
	if err != nil {
		return err
	}
	begun := time.Now()
	if err := m.startAgents(); err != nil {
		return err
	}
	fmt.Printf("%d agents in %d clusters synced after %s\n", o.clusters*o.nodes, o.clusters, time.Since(begun).Round(time.Second))
	startBytes := m.wan.Load()
	if err := m.settle(); err != nil {
		return err
	}

	first, err := m.sample()
	if err != nil {
		return err
	}
	if err := m.pause(o.idle); err != nil {
		return err
	}
	idle, err := m.sample()
	if err != nil {
		return err
	}
	// A collection of all agents' heaps at once is no part of any agent's latency.
	runtime.GC()
	debug.SetGCPercent(-1)
	if err := m.pause(2 * time.Second); err != nil {
		return err
	}
	fmt.Printf("Measuring %d changes after %s\n", o.changes, time.Since(begun).Round(time.Second))
	latencies, err := m.propagate()
	if err != nil {
		return err
	}
	busy, err := m.sample()
	if err != nil {
		return err
	}
	return report(o, startBytes, first, idle, busy, latencies)
}

func report(o options, startBytes int64, first, idle, busy sample, latencies []time.Duration) error {
	etcds := float64(o.clusters)
	seconds := idle.at.Sub(first.at).Seconds()
	idleBytes := float64(idle.wan-first.wan) / seconds
	changeBytes := (float64(busy.wan-idle.wan) - idleBytes*busy.at.Sub(idle.at).Seconds()) / float64(o.changes)
	watchers := (idle.watchers/etcds - float64(o.nodes)) / (etcds - 1)
	slices.Sort(latencies)
	p99 := latencies[len(latencies)*99/100]

	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "Watchers per etcd\t%.0f: %d local, and %.1f per peer cluster\n", idle.watchers/etcds, o.nodes, watchers)
	fmt.Fprintf(w, "Bytes between clusters until all agents had synced\t%.1f MB\n", float64(startBytes)/1e6)
	fmt.Fprintf(w, "Bytes between clusters per change\t%.0f\n", changeBytes)
	fmt.Fprintf(w, "Bytes between clusters per idle second\t%.0f\n", idleBytes)
	fmt.Fprintf(w, "Idle requests per second and etcd\t%.1f\n", (idle.requests-first.requests)/seconds/etcds)
	fmt.Fprintf(w, "Idle CPU per etcd\t%.1f %% of a core\n", 100*(idle.cpu-first.cpu)/seconds/etcds)
	fmt.Fprintf(w, "Idle CPU per agent\t%.3f %% of a core\n", 100*(idle.ownCPU-first.ownCPU).Seconds()/seconds/etcds/float64(o.nodes))
	fmt.Fprintf(w, "RSS per etcd\t%.0f MB\n", busy.rss/etcds/1e6)
	fmt.Fprintf(w, "Propagation to other clusters' tables\t%s median, %s p99 (%d samples)\n",
		latencies[len(latencies)/2].Round(100*time.Microsecond), p99.Round(100*time.Microsecond), len(latencies))
	if err := w.Flush(); err != nil {
		return err
	}
	switch {
	case o.direct:
	case watchers > kvstore.MaxProxies:
		return fmt.Errorf("an etcd has %.1f watchers per peer cluster, and the limit is %d", watchers, kvstore.MaxProxies)
	default:
		return propagationGate(o).Check(os.Stdout, "propagation p99 in ms", 1000*p99.Seconds())
	}
	return nil
}
