package agent

import (
	"context"

	"causeway/identity"
	"causeway/tunnel/transit"
)

// linkDown reports whether a peer is on the transit path, and this node has no
// working link to it. It takes no lock of gossip or links, which call it.
func (a *agent) linkDown(cluster string) bool {
	nodes := a.tables.Nodes
	for row := range nodes.Prefix(a.tables.DB.ReadTxn(), nodes.ByKey(cluster+"/")) {
		return row.Object.Path == identity.PathTransit && !a.transit.Up(cluster)
	}
	return false
}

// watchTransitLinks notifies gossip when a transit link is lost or restored,
// and repeats the WireGuard handshakes that were sent while it was down.
func (a *agent) watchTransitLinks(ctx context.Context) error {
	var before transit.Status
	for {
		changed := a.transit.Changed()
		a.life.gossip.LinksChanged()
		status := a.transit.Status()
		for _, peer := range status.Peers {
			if peer.Up && !before.Peer(peer.Cluster).Up {
				a.log.Debug("the transit link is up", "peer", peer.Cluster)
				a.enc.Retry(peer.Cluster)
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
