// Package sim simulates gossip without a network. For a given mesh size, it
// estimates the latency, traffic and false positive rate of node and cluster
// failure detection. A model covers all sizes. To validate it, real memberlist
// instances run on an in-memory network, at sizes that fit on one machine. The
// benchmarks print the results in docs/develop/gossip.md.
//
// Detection has three parts: the wait for the first probe, whose p99 is 0.46 s in a large
// pool; the timeout of the datapath probes, to which memberlist's suspicion timeout adds
// only from 8,000 members; and propagation, which takes 0.24 s with 5,000 members.
package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/identity"

	"golang.org/x/sync/errgroup"
)

// Options configures a simulation, which covers every combination of Nodes,
// Clusters and Loss with at least MinPerCluster nodes per cluster.
//
// In the model, TCP retransmissions are too late to save a probe, state syncs are never
// lost, and TCP and link headers are not counted. Lifeguard's local health awareness is
// omitted, because a single failure rarely triggers it. Refuted suspicions circulate as
// long as others, which slightly overstates false ones. Suspicion multipliers of 3 or more
// are rejected.
type Options struct {
	Nodes    []int     // total nodes in the mesh, 3 to MaxNodes
	Clusters []int     // 1 to MaxClusters
	Loss     []float64 // independent loss probability per packet, 0 to MaxLoss

	Trials int    // node and cluster failures simulated per combination
	Seed   uint64 // the same seed gives the same rows

	RTT     time.Duration  // between nodes of one cluster
	MeshRTT time.Duration  // between clusters
	Cluster gossip.Profile // cluster pool settings
	Mesh    gossip.Profile // mesh pool settings
	Timing  gossip.Timing  // failure detection settings
}

// Limits on Options.
const (
	MinPerCluster = 3
	MaxClusters   = int(^identity.ClusterID(0))
	MaxNodes      = 1_000_000
	MaxTrials     = 100_000
	MaxLoss       = 0.5
	MaxRTT        = time.Second
)

// Defaults returns the options used for the results in docs/develop/gossip.md.
func Defaults() Options {
	rtt := 30 * time.Millisecond
	return Options{
		Nodes:    []int{10, 100, 1000, 5000, 10_000, 100_000, 1_000_000},
		Clusters: []int{1, 3, 255},
		Loss:     []float64{0, 0.01, 0.05},
		Trials:   200, Seed: 1,
		RTT: time.Millisecond, MeshRTT: rtt,
		Cluster: gossip.ClusterProfile(), Mesh: gossip.MeshProfile(rtt),
		Timing: gossip.DefaultTiming(),
	}
}

// Row holds the model's results for one combination. Times are in milliseconds
// since the failure.
type Row struct {
	Nodes    int
	Clusters int
	Loss     float64
	Trials   int

	// Accused is when the first pool member declares the node dead, Detected is
	// when the failure is confirmed, and Everywhere is when the last node in
	// the mesh learns of it.
	Accused    Quantiles
	Detected   Quantiles
	Everywhere Quantiles
	// Missed is the fraction of verdicts that needed a push/pull sync because
	// gossip did not reach every node.
	Missed float64
	// ClusterEverywhere is when the last node in the other clusters learns that
	// a whole cluster has failed. It is nil for a single cluster.
	ClusterEverywhere *Quantiles

	// PacketsPerSecond and the following fields give the steady-state send
	// rates of an ordinary node and a speaker, and an ordinary node's traffic
	// per change.
	PacketsPerSecond      float64
	BytesPerSecond        float64
	SpeakerBytesPerSecond float64
	BytesPerChange        float64

	// FalseAccusationsPerHour is how often a pool member declares a live node
	// dead, and FalseQuarantinesPerDay is how often that is wrongly confirmed,
	// both per node. They are too rare to count in trials, so they are
	// calculated as the probe failure rate times the probability of a late
	// refutation, averaged over all trials. For quarantines, this is multiplied
	// by the probability of losing all datapath probes.
	FalseAccusationsPerHour float64
	FalseQuarantinesPerDay  float64
}

// Quantiles summarizes times across trials, in milliseconds.
type Quantiles struct {
	P50 float64
	P99 float64
}

// Check returns an error if the options are invalid or select nothing to
// simulate.
func (o Options) Check() error {
	for _, n := range o.Nodes {
		if n < MinPerCluster || n > MaxNodes {
			return fmt.Errorf("%d nodes: it must be %d to %d", n, MinPerCluster, MaxNodes)
		}
	}
	for _, c := range o.Clusters {
		if c < 1 || c > MaxClusters {
			return fmt.Errorf("%d clusters: it must be 1 to %d", c, MaxClusters)
		}
	}
	for _, l := range o.Loss {
		if !(l >= 0 && l <= MaxLoss) {
			return fmt.Errorf("%v %% loss: it must be 0 to %v", 100*l, 100*MaxLoss)
		}
	}
	return errors.Join(o.checkRest(), o.checkProfile(o.Cluster), o.checkProfile(o.Mesh))
}

func (o Options) checkRest() error {
	switch {
	case o.Trials < 1 || o.Trials > MaxTrials:
		return fmt.Errorf("%d trials: it must be 1 to %d", o.Trials, MaxTrials)
	case o.RTT < 0 || o.RTT > MaxRTT || o.MeshRTT < 0 || o.MeshRTT > MaxRTT:
		return fmt.Errorf("a round trip must be 0 to %v", MaxRTT)
	case len(o.combinations()) == 0:
		return fmt.Errorf("no combination has %d nodes in each cluster", MinPerCluster)
	}
	return nil
}

func (o Options) checkProfile(p gossip.Profile) error {
	switch {
	case p.SuspicionMult < 1 || p.SuspicionMult > 2:
		return fmt.Errorf("suspicion multiplier %d: the model knows 1 and 2, "+
			"with which memberlist does not wait for others to confirm",
			p.SuspicionMult)
	case p.ProbeInterval < 4*step || p.ProbeInterval > time.Minute:
		return fmt.Errorf("probe interval %v: it must be %v to 1m", p.ProbeInterval, 4*step)
	case p.RetransmitMult < 1 || p.RetransmitMult > 100:
		return fmt.Errorf("retransmit multiplier %d: it must be 1 to 100", p.RetransmitMult)
	case p.GossipInterval < step || p.GossipInterval > time.Minute:
		return fmt.Errorf("gossip interval %v: it must be %v to 1m", p.GossipInterval, step)
	}
	return nil
}

func (o Options) combinations() (rows []Row) {
	for _, n := range o.Nodes {
		for _, c := range o.Clusters {
			for _, l := range o.Loss {
				if n >= MinPerCluster*c {
					rows = append(rows, Row{Nodes: n, Clusters: c, Loss: l, Trials: o.Trials})
				}
			}
		}
	}
	return rows
}

// Run returns a row for each combination, in the order of Options. If ctx is
// done, it returns the context's error.
func Run(ctx context.Context, o Options) ([]Row, error) {
	if err := o.Check(); err != nil {
		return nil, err
	}
	rows := o.combinations()
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(runtime.GOMAXPROCS(0))
	for i := range rows {
		g.Go(func() error { return o.simulate(ctx, &rows[i]) })
	}
	return rows, g.Wait()
}

func (o Options) mesh(row *Row) mesh {
	return mesh{
		nodes: row.Nodes, clusters: row.Clusters, loss: row.Loss,
		delay: max(1, steps(o.RTT/2)), meshDelay: max(1, steps(o.MeshRTT/2)),
		cluster: o.Cluster, mesh: o.Mesh, timing: o.Timing,
	}
}

// simulate fills in a row. Its random numbers depend only on the seed and the
// combination, so rows can be simulated independently and in any order.
func (o Options) simulate(ctx context.Context, row *Row) error {
	r := rand.New(rand.NewPCG(o.Seed, uint64(row.Nodes)<<32|uint64(row.Clusters)<<16|uint64(row.Loss*10_000)))
	w := o.mesh(row)
	var accused, detected, everywhere, cluster []int
	lateRefutations := 0.0
	missed := 0
	for range o.Trials {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		d := w.killNode(r)
		accused = append(accused, d.accused)
		detected = append(detected, d.verdict)
		everywhere = append(everywhere, d.everywhere)
		if d.missed {
			missed++
		}
		lateRefutations += w.pool(0, 0).lateRefutation(r)
		if w.clusters > 1 {
			cluster = append(cluster, w.killCluster(r).everywhere)
		}
	}
	row.Accused, row.Detected, row.Everywhere = quantiles(accused), quantiles(detected), quantiles(everywhere)
	row.Missed = float64(missed) / float64(o.Trials)
	if w.clusters > 1 {
		q := quantiles(cluster)
		row.ClusterEverywhere = &q
	}
	w.costs(row)
	w.falsePositives(row, lateRefutations)
	return nil
}

func (w mesh) costs(row *Row) {
	m := w.pool(0, 0)
	idle := m.idle()
	row.PacketsPerSecond = idle.packets
	row.BytesPerSecond = idle.bytes
	row.SpeakerBytesPerSecond = idle.bytes
	if w.clusters > 1 {
		row.SpeakerBytesPerSecond += w.speakerPool(0).idle().bytes + w.echoes()*echoBytes
	}
	row.BytesPerChange = m.forUpdates().perChange()
}

// falsePositives fills in the false positive rates. lateRefutations is the sum,
// over all trials, of the probability that a live suspect is declared dead.
func (w mesh) falsePositives(row *Row, lateRefutations float64) {
	m := w.pool(0, 0)
	perSecond := m.suspicions() * lateRefutations / float64(row.Trials)
	row.FalseAccusationsPerHour = perSecond * hour
	row.FalseQuarantinesPerDay = perSecond * m.unanswered(w.timing) * day
}

// quantiles returns the quantiles of times given in steps. It sorts at in
// place.
func quantiles(at []int) Quantiles {
	slices.Sort(at)
	ms := float64(step / time.Millisecond)
	return Quantiles{P50: ms * float64(quantile(at, 0.50)), P99: ms * float64(quantile(at, 0.99))}
}

// quantile returns the nearest-rank quantile of sorted values.
func quantile[T int | float64](sorted []T, share float64) T {
	i := int(math.Ceil(share*float64(len(sorted)))) - 1
	return sorted[min(max(i, 0), len(sorted)-1)]
}
