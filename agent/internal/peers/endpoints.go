package peers

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/clustermesh/peering/records"
)

const (
	// relocateInterval is how often the endpoints of a peer with a working etcd are
	// queried, so that members that move one by one are learned before the last
	// has gone.
	relocateInterval = 5 * time.Minute
	// A peer whose etcd is unreachable is queried after relocateMinBackoff, and then
	// with backoff, because several nodes do so.
	relocateMinBackoff = 2 * time.Second
	relocateMaxBackoff = 30 * time.Second
)

// trackEndpoints keeps the endpoints in a peer's record up to date, until ctx is
// done.
func (p *Peers) trackEndpoints(ctx context.Context, c *Channel) {
	lastQuery := time.Now()
	backoff := relocateMinBackoff
	var announced []string // this cluster's transit addresses, as last sent
	var announceBackoff time.Duration
	began := lastQuery
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(relocateMinBackoff + rand.N(relocateMinBackoff)):
		}
		due := backoff
		if c.Store.Status().Connected {
			due = relocateInterval
			backoff = relocateMinBackoff
		}
		var own []string
		if c.Peer().Transit != nil && c.Peer().State == records.Connected {
			// The peer must learn a new address while the old one still works.
			own = p.cfg.OwnTransit()
			if !slices.Equal(own, announced) {
				due = min(due, announceBackoff)
			}
		}
		if p.cfg.DynamicAddress && !c.Peer().Path.Indirect() {
			// The query announces an address that may be new. The intervals double.
			due = min(due, lastQuery.Sub(began))
		}
		if c.Peer().Change.Expired(time.Now()) { // Relocate settles it
			due = relocateMinBackoff
		}
		if time.Since(lastQuery) < due || c.proxied() {
			continue
		}
		if err := p.cfg.Peering.Relocate(ctx, c.Cluster); err != nil {
			// Status already reports an unresponsive peer.
			p.cfg.Log.Debug("failed to query a peer's endpoints", "peer", c.Cluster, "error", err)
			announceBackoff = min(max(2*announceBackoff, relocateMinBackoff), relocateMaxBackoff)
		} else {
			announced = own
			announceBackoff = 0
		}
		lastQuery = time.Now()
		backoff = min(2*backoff, relocateMaxBackoff)
	}
}
