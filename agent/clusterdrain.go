package agent

import (
	"context"
	"log/slog"
	"path/filepath"
	"time"

	"causeway/agent/internal/clusterdrain"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/services"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
	"causeway/kvstore"
)

// clusterDrainPart keeps the drain state of the whole cluster.
type clusterDrainPart struct {
	noClose
	cfg      Config
	log      *slog.Logger
	clock    wallclock.Clock
	tables   *table.Tables
	store    kvstore.Store
	channels *peers.Channels
	balancer *services.Deriver

	drainer *clusterdrain.Drainer
}

// Start restores the state before any target is derived.
func (p *clusterDrainPart) Start(ctx context.Context, r *runner) error {
	p.drainer = &clusterdrain.Drainer{
		Cluster: p.cfg.Cluster.Name, Tables: p.tables, Store: p.store,
		File: filepath.Join(p.cfg.StateDir, "cluster-drain.json"),
		Now:  p.clock.Now, Log: p.log,
	}

	// Drained clusters serve as a last resort only once the other clusters'
	// backends are known.
	release := p.balancer.HoldDrained()
	r.Go(p.drainer.Run, func(ctx context.Context) error {
		defer release()
		p.awaitBackends(ctx)
		return nil
	})
	return p.drainer.Restore()
}

// awaitBackends waits up to peers.PeersGrace for the backends of all clusters.
func (p *clusterDrainPart) awaitBackends(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, peers.PeersGrace)
	defer cancel()
	p.channels.AwaitUsable(ctx, time.Now())
}

// clusterDrainAPIPart serves "clustermesh drain --cluster", which reports on the peers.
type clusterDrainAPIPart struct {
	noClose
	drainer *clusterdrain.Drainer
	peers   *peers.Peers
}

func (p *clusterDrainAPIPart) Start(_ context.Context, r *runner) error {
	r.api.AddRoutes(p.drainer.Routes(p.peers.List))
	return nil
}
