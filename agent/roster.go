package agent

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"causeway/agent/statefile"
)

const (
	// Before it watches its peers, an agent waits for its cluster's nodes, because
	// they may have the peers' entries. It gives up after rosterAway if the local
	// etcd is unreachable, and after rosterSlow otherwise.
	rosterAway = time.Second
	rosterSlow = 10 * time.Second
)

// followRoster keeps the roster current, and with it the nodes that forward peers'
// etcds, until ctx is done.
func (a *agent) followRoster(ctx context.Context) error {
	// The file spares small clusters the wait.
	file := filepath.Join(a.cfg.StateDir, "small-cluster")
	_, err := os.Stat(file)
	small := err == nil
	if !small {
		a.awaitOwnListing(ctx)
	}
	a.roster.Run(ctx, func() {
		a.peers.Share(a.roster)
		if small == a.roster.Small() || !a.own().Follower.State().Synced {
			return
		}
		var err error
		if small = !small; small {
			err = statefile.Write(file, nil)
		} else {
			err = os.Remove(file)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			a.log.Debug("failed to save whether the cluster is small", "error", err)
		}
	})
	return nil
}

func (a *agent) awaitOwnListing(ctx context.Context) {
	for begun := time.Now(); ; {
		select {
		case <-a.ownListed:
			return
		case <-ctx.Done():
			return
		case <-time.After(rosterAway):
			if !a.own().Store.Status().Connected || time.Since(begun) > rosterSlow {
				return
			}
		}
	}
}
