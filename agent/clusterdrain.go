package agent

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/agent/internal/clusterdrain"
	"causeway/identity"
)

// setupClusterDrain restores the cluster's drain state before any target is derived.
func (a *agent) setupClusterDrain() error {
	a.drainer = &clusterdrain.Drainer{
		Cluster: a.cfg.Cluster.Name, Tables: a.tables, Store: a.own().Store,
		File:  filepath.Join(a.cfg.StateDir, "cluster-drain.json"),
		Peers: func() []api.Peer { return a.peers.List() }, Older: a.ignoresDrains, Log: a.log,
	}
	a.releaseDrained = a.balancer.HoldDrained()
	return a.drainer.Restore()
}

// runClusterDrain keeps the drain state until ctx is done. It lets drained clusters
// serve as a last resort only once the other clusters' backends are known.
func (a *agent) runClusterDrain(ctx context.Context, tasks *errgroup.Group) {
	tasks.Go(func() error { return a.drainer.Run(ctx) })
	tasks.Go(func() error {
		defer a.releaseDrained()
		tick := time.NewTicker(100 * time.Millisecond)
		defer tick.Stop()
		for started := time.Now(); !a.storesRead(true, started) && time.Since(started) < peersGrace; {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return nil
			}
		}
		return nil
	})
}

// ignoresDrains reports whether a peer runs a release without cluster drains.
func (a *agent) ignoresDrains(peer string) bool {
	for _, c := range a.channels.OfPeers() {
		if c.Cluster != peer {
			continue
		}
		if info := c.Follower.State().Info; info != nil {
			return !slices.Contains(info.Capabilities, identity.CapabilityClusterDrain)
		}
	}
	return false
}
