package agent

import (
	"context"

	"causeway/agent/internal/peers"
)

// prunePart determines when a cluster's state from the previous run is stale, and
// has the reconcilers remove it.
type prunePart struct {
	noClose
	store       *storePart
	transit     *transitPart
	encryption  *encryptionPart
	node        *nodePart
	services    *servicesPart
	kubernetes  *kubernetesPart
	gatewayPath *gatewayPathPart
	pods        *podsPart
	gossip      *gossipPart

	// pruneAll asks all reconcilers to prune.
	pruneAll func()
}

func (p *prunePart) Start(_ context.Context, r *runner) error {
	p.pruneAll = r.reconcilers.Prune
	return nil
}

// storeSynced handles the completion of a channel's initial listing. Any of the
// cluster's kernel state that is not derived from it is stale.
func (p *prunePart) storeSynced(ctx context.Context, c *peers.Channel) {
	p.afterDerived(ctx, c, func() {
		p.store.channels.SetSynced(c.ID)
		p.transit.client.Kick()
		p.pruneAll()
	})
}

// storeRestored handles a channel's last known entries, which make nothing stale.
func (p *prunePart) storeRestored(ctx context.Context, c *peers.Channel) {
	p.afterDerived(ctx, c, func() {
		p.store.channels.SetRestored(c.ID)
		if c.Local {
			p.transit.client.Kick()
		}
		p.gatewayPath.again()
	})
}

// afterDerived calls done once all rows derived from a channel's entries are in the
// tables. If the local cluster's services come from Kubernetes, that must have
// synced too.
func (p *prunePart) afterDerived(ctx context.Context, c *peers.Channel, done func()) {
	// The derivation may wait for the gateway objects' translation, which waits for this.
	p.store.channels.SetApplied(c.ID)

	derive := func() {
		p.node.own.After(ctx, func() {
			p.services.balancer.After(ctx, func() { p.encryption.tunnels.After(ctx, done) })
		})
	}
	if c.Local {
		p.node.own.After(ctx, func() { wakeUp(p.gossip.complete) })
	}
	if !c.Local || p.kubernetes.source == nil {
		derive()
		return
	}
	go func() { // do not block the follower
		sources := []<-chan struct{}{p.kubernetes.source.Synced(), p.pods.manager.HostPorts()}
		if p.kubernetes.redirects != nil {
			sources = append(sources, p.kubernetes.redirects)
		}
		for _, complete := range sources {
			if !awaitClosed(ctx, complete) {
				return
			}
		}
		derive()
	}()
}
