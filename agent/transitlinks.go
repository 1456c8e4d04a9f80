package agent

import (
	"context"
	"log/slog"

	"causeway/agent/internal/tunnels"
	"causeway/clustermesh/gossip"
	"causeway/tunnel/transit"
)

// transitLinksPart notifies gossip when a transit link is lost or restored, and
// repeats the WireGuard handshakes that were sent while it was down.
type transitLinksPart struct {
	noClose
	log        *slog.Logger
	transit    *transit.Client
	encryption *tunnels.Encryption
	gossip     *gossip.Gossip
}

func (p *transitLinksPart) Start(_ context.Context, r *runner) error {
	r.Go(p.run)
	return nil
}

func (p *transitLinksPart) run(ctx context.Context) error {
	var before transit.Status
	for {
		changed := p.transit.Changed()
		p.gossip.LinksChanged()
		status := p.transit.Status()
		for _, peer := range status.Peers {
			if peer.Up && !before.Peer(peer.Cluster).Up {
				p.log.Debug("the transit link is up", "peer", peer.Cluster)
				p.encryption.Retry(peer.Cluster)
			}
		}
		before = status
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}
