package agent

import (
	"context"
	"log/slog"
	"path/filepath"
	"time"

	"causeway/agent/internal/clusterdrain"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
	"causeway/internal/wait"
	"causeway/observe/api"
)

// clusterDrainPart keeps the drain state of the whole cluster.
type clusterDrainPart struct {
	noClose
	cfg      *Config
	log      *slog.Logger
	clock    wallclock.Clock
	tables   *table.Tables
	store    *storePart
	services *servicesPart
	peers    *peersPart `start:"later"`
}

// Start restores the state before any target is derived.
func (p *clusterDrainPart) Start(ctx context.Context, r *runner) error {
	drainer := &clusterdrain.Drainer{
		Cluster: p.cfg.Cluster.Name, Tables: p.tables, Store: p.store.etcd,
		File:  filepath.Join(p.cfg.StateDir, "cluster-drain.json"),
		Peers: func() []api.Peer { return p.peers.watches.List() }, Now: p.clock.Now, Log: p.log,
	}
	r.api.ClusterDrain = drainer
	// Drained clusters serve as a last resort only once the other clusters'
	// backends are known.
	release := p.services.balancer.HoldDrained()
	r.Go(drainer.Run, func(ctx context.Context) error {
		defer release()
		p.awaitBackends(ctx)
		return nil
	})
	return drainer.Restore()
}

// awaitBackends waits up to peersGrace for the backends of all clusters.
func (p *clusterDrainPart) awaitBackends(ctx context.Context) {
	for started := time.Now(); !p.store.synced(true, started) && time.Since(started) < peersGrace; {
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return
		}
	}
}
