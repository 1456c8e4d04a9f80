package peers

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/clustermesh/peering"
)

const (
	// locateEvery is how often a peer whose store answers is asked where it is:
	// members that move one by one are known before the last has gone.
	locateEvery = 5 * time.Minute
	// One whose store is away is asked after locateSoon, and then ever more
	// rarely, since several nodes ask.
	locateSoon   = 2 * time.Second
	locateRarely = 30 * time.Second
)

// followMoves keeps a peer's record at the addresses that it has, until ctx ends.
func (p *Peers) followMoves(ctx context.Context, c *Channel) {
	asked, whileAway := time.Now(), locateSoon
	var told []string // this cluster's transit addresses, as last sent
	var retell time.Duration
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(locateSoon + rand.N(locateSoon)):
		}
		due := whileAway
		if c.Store.Status().Connected {
			due, whileAway = locateEvery, locateSoon
		}
		var own []string
		if c.Peer().Transit != nil && c.Peer().State == peering.Connected {
			// The peer must hear of a new address while the old one still works.
			if own = p.cfg.OwnTransit(); !slices.Equal(own, told) {
				due = min(due, retell)
			}
		}
		if time.Since(asked) < due || c.proxied() {
			continue
		}
		if err := p.cfg.Peering.Relocate(ctx, c.Cluster); err != nil {
			// Status tells of a peer that does not answer.
			p.cfg.Log.Debug("failed to query a peer's endpoints", "peer", c.Cluster, "error", err)
			retell = min(max(2*retell, locateSoon), locateRarely)
		} else {
			told, retell = own, 0
		}
		asked, whileAway = time.Now(), min(2*whileAway, locateRarely)
	}
}
