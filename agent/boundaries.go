package agent

import (
	"context"
	"log/slog"
	"path/filepath"
	"time"

	"causeway/agent/internal/boundary"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/services"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/kvstore"
)

// boundariesPart keeps causeway.io/only-clusters enforced across a restart and a loss of
// etcd, and reports its problems.
type boundariesPart struct {
	noClose
	cfg      Config
	log      *slog.Logger
	clock    wallclock.Clock
	store    kvstore.Store
	declarer *services.Declarer
	tables   *table.Tables
	channels *peers.Channels
	node     identity.Node
	balancer *services.Deriver
}

// Start restores the boundaries before any target is derived.
func (p *boundariesPart) Start(_ context.Context, r *runner) error {
	memory := p.balancer.Boundaries()
	r.problems.Register(func() problem.List {
		now := boundary.Snapshot{Tables: p.tables, Read: p.tables.DB.ReadTxn(), Self: p.node.NodeName()}
		return now.Problems(memory.Services())
	})
	r.Go(func(ctx context.Context) error {
		started := time.Now()
		if awaitClosed(ctx, p.channels.OwnSynced()) && p.channels.AwaitUsable(ctx, started) {
			p.balancer.ReleaseBoundaries()
		}
		return nil
	})
	if !p.cfg.Kubernetes.Enabled() {
		p.keepDecisions(r)
	}
	return memory.Restore(filepath.Join(p.cfg.StateDir, "boundaries.json"), p.cfg.Kubernetes.Enabled())
}

func (p *boundariesPart) keepDecisions(r *runner) {
	decisions := boundary.NewDecisions(boundary.DecisionsConfig{
		Cluster: p.cfg.Cluster.Name, File: filepath.Join(p.cfg.StateDir, "decided-boundaries.json"),
		Tables: p.tables, Store: p.store, Memory: p.balancer.Boundaries(), Changed: p.balancer.RecheckBoundaries,
		Now: p.clock.Now, Log: p.log,
	})
	p.declarer.Boundaries = decisions

	r.problems.Register(decisions.Problems)
	r.Go(decisions.Run)
	r.Go(decisions.Adopt)
}
