package peers

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/clustermesh/peering"
)

const (
	// locateEvery is how often the endpoints of a peer with a working etcd are
	// queried, so that members that move one by one are learned before the last
	// has gone.
	locateEvery = 5 * time.Minute
	// A peer whose etcd is unreachable is queried after locateSoon, and then
	// with backoff, because several nodes do so.
	locateSoon   = 2 * time.Second
	locateRarely = 30 * time.Second
)

// followMoves keeps the endpoints in a peer's record up to date, until ctx is
// done.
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
			// The peer must learn a new address while the old one still works.
			if own = p.cfg.OwnTransit(); !slices.Equal(own, told) {
				due = min(due, retell)
			}
		}
		if time.Since(asked) < due || c.proxied() {
			continue
		}
		if err := p.cfg.Peering.Relocate(ctx, c.Cluster); err != nil {
			// Status already reports an unresponsive peer.
			p.cfg.Log.Debug("failed to query a peer's endpoints", "peer", c.Cluster, "error", err)
			retell = min(max(2*retell, locateSoon), locateRarely)
		} else {
			told, retell = own, 0
		}
		asked, whileAway = time.Now(), min(2*whileAway, locateRarely)
	}
}
