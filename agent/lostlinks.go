package agent

import (
	"context"

	"causeway/identity"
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

// watchTransitLinks tells gossip when a transit link is lost or restored.
func (a *agent) watchTransitLinks(ctx context.Context) error {
	for {
		changed := a.transit.Changed()
		a.life.gossip.LinksChanged()
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}
