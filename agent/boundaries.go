package agent

import (
	"context"
	"path/filepath"
	"time"

	"causeway/agent/internal/boundary"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
)

// boundariesPart keeps causeway.io/only-clusters enforced across a restart, and
// reports its problems.
type boundariesPart struct {
	noClose
	cfg      Config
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
	return memory.Restore(filepath.Join(p.cfg.StateDir, "boundaries.json"), p.cfg.Kubernetes.Enabled())
}
