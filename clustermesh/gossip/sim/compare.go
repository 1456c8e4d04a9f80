package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/internal/wait"

	"golang.org/x/sync/errgroup"
)

// Measured holds the results for one pool, from the model or from real members.
// It covers only memberlist's part of failure detection, up to declaring a
// member dead, which Causeway treats as unconfirmed.
type Measured struct {
	Engine  string // "model" or "real"
	Members int
	Loss    float64
	Deaths  int
	// Accused and AccusedByAll are the times until the first and the last
	// member declare the failed member dead.
	Accused      Quantiles
	AccusedByAll Quantiles
	// PacketsPerSecond and BytesPerSecond are a member's steady-state send
	// rates. FalseAccusationsPerHour is how often a live member is declared
	// dead.
	PacketsPerSecond        float64
	BytesPerSecond          float64
	FalseAccusationsPerHour float64
}

// Compare returns modeled and measured results for a single pool, for each loss
// rate and each size in o.Nodes up to most. Measurements run in real time and
// take about 30 s each. More than 300 members need over two CPUs to keep their
// timing. If ctx is done, it returns the context's error.
func Compare(ctx context.Context, o Options, most int) (all []Measured, err error) {
	for _, n := range o.Nodes {
		for _, loss := range o.Loss {
			if n > most {
				continue
			}
			real, err := experiment{
				members: n, loss: loss, rtt: o.RTT, profile: o.Cluster,
				pools: max(1, min(10, most/n)), deaths: min(3, n-MinPerCluster+1), idle: 15 * time.Second,
			}.run(ctx)
			if err != nil {
				return nil, err
			}
			all = append(all, o.modelOf(n, loss), real)
		}
	}
	return all, nil
}

// modelOf returns the model's results for one pool.
func (o Options) modelOf(n int, loss float64) Measured {
	row := Row{Nodes: n, Clusters: 1, Loss: loss, Trials: o.Trials}
	w := o.mesh(&row)
	r := rand.New(rand.NewPCG(o.Seed, uint64(n)))
	var first, last []int
	lateRefutations := 0.0
	for range o.Trials {
		a := accuse(r, w.pool(0, 1), 1)
		first, last = append(first, a.first()), append(last, a.dead.last())
		lateRefutations += w.pool(0, 0).lateRefutation(r)
	}
	w.costs(&row)
	w.falsePositives(&row, lateRefutations)
	return Measured{
		Engine: "model", Members: n, Loss: loss, Deaths: o.Trials, Accused: quantiles(first),
		AccusedByAll:     quantiles(last),
		PacketsPerSecond: row.PacketsPerSecond, BytesPerSecond: row.BytesPerSecond,
		FalseAccusationsPerHour: row.FalseAccusationsPerHour,
	}
}

// experiment runs pools of real members, which are idle for a while before some
// are killed one at a time.
type experiment struct {
	members, pools int
	deaths         int // in each pool
	loss           float64
	rtt, idle      time.Duration
	profile        gossip.Profile
}

// outcome accumulates the results of all pools in an experiment.
type outcome struct {
	mu             sync.Mutex
	first, last    []time.Duration
	packets, bytes int64
	accusations    int
}

func (e experiment) run(ctx context.Context) (Measured, error) {
	var out outcome
	g, ctx := errgroup.WithContext(ctx)
	for range e.pools {
		g.Go(func() error { return e.runPool(ctx, &out) })
	}
	if err := g.Wait(); err != nil {
		return Measured{}, err
	}
	seconds := e.idle.Seconds() * float64(e.members*e.pools)
	return Measured{
		Engine: "real", Members: e.members, Loss: e.loss, Deaths: len(out.first),
		Accused: durationQuantiles(out.first), AccusedByAll: durationQuantiles(out.last),
		PacketsPerSecond: float64(out.packets) / seconds, BytesPerSecond: float64(out.bytes) / seconds,
		FalseAccusationsPerHour: float64(out.accusations) / seconds * hour,
	}, nil
}

func (e experiment) runPool(ctx context.Context, out *outcome) error {
	p, err := newPool(ctx, e.members, e.rtt/2, e.profile)
	if err != nil {
		return err
	}
	defer p.close()
	if err := p.awaitConvergence(ctx); err != nil {
		return err
	}
	p.net.setLoss(e.loss)
	if err := e.watchIdle(ctx, p, out); err != nil {
		return err
	}
	for range e.deaths {
		// After a missed probe, Lifeguard makes members probe more slowly for a
		// while. Space the failures so that they are independent.
		if err := wait.SleepErr(ctx, 3*time.Second); err != nil {
			return err
		}
		first, last, err := p.kill(ctx)
		if err != nil {
			return err
		}
		out.mu.Lock()
		out.first = append(out.first, first)
		out.last = append(out.last, last)
		out.mu.Unlock()
	}
	return nil
}

func (e experiment) watchIdle(ctx context.Context, p *pool, out *outcome) error {
	packets, bytes := p.traffic()
	accused := p.log.accusations()
	if err := wait.SleepErr(ctx, e.idle); err != nil {
		return err
	}
	afterPackets, afterBytes := p.traffic()
	out.mu.Lock()
	defer out.mu.Unlock()
	out.packets += afterPackets - packets
	out.bytes += afterBytes - bytes
	out.accusations += p.log.accusations() - accused
	return nil
}

// durationQuantiles returns the quantiles of durations.
func durationQuantiles(took []time.Duration) Quantiles {
	at := make([]float64, len(took))
	for i, d := range took {
		at[i] = float64(d) / float64(time.Millisecond)
	}
	slices.Sort(at)
	return Quantiles{P50: quantile(at, 0.50), P99: quantile(at, 0.99)}
}
