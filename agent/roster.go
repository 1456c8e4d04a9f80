package agent

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/statefile"
	"causeway/clustermesh"
	"causeway/kvstore"
)

const (
	// Before it watches its peers, an agent waits for its cluster's nodes,
	// because they may have the peers' entries. It gives up after
	// rosterOfflineTimeout if the local etcd is unreachable, and after
	// rosterTimeout otherwise.
	rosterOfflineTimeout = time.Second
	rosterTimeout        = 10 * time.Second
)

// rosterPart keeps the roster current, and with it the nodes that forward peers'
// etcds.
type rosterPart struct {
	noClose
	cfg      Config
	log      *slog.Logger
	roster   *clustermesh.Roster
	store    kvstore.Store
	channels *peers.Channels
	peers    *peers.Peers
}

func (p *rosterPart) Start(_ context.Context, r *runner) error {
	r.Go(p.run)
	return nil
}

func (p *rosterPart) run(ctx context.Context) error {
	// The file spares small clusters the wait.
	file := filepath.Join(p.cfg.StateDir, "small-cluster")
	_, err := os.Stat(file)
	small := err == nil
	if !small {
		p.awaitOwnListing(ctx)
	}
	p.roster.Run(ctx, func() {
		p.peers.Share(p.roster)
		if small == p.roster.Small() || !p.channels.Own().Follower.State().Synced {
			return
		}
		small = !small
		if err := statefile.Mark(file, small); err != nil {
			p.log.Debug("failed to save whether the cluster is small", "error", err)
		}
	})
	return nil
}

func (p *rosterPart) awaitOwnListing(ctx context.Context) {
	for started := time.Now(); ; {
		select {
		case <-p.channels.OwnListed():
			return
		case <-ctx.Done():
			return
		case <-time.After(rosterOfflineTimeout):
			if !p.store.Status().Connected || time.Since(started) > rosterTimeout {
				return
			}
		}
	}
}
