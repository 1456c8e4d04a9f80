package agent

import (
	"context"

	"causeway/agent/peers"
	"causeway/identity"
)

// prunePart determines when a cluster's state from the previous run is stale, and
// has the reconcilers remove it.
type prunePart struct {
	noClose
	cfg        *Config
	store      *storePart
	transit    *transitPart
	encryption *encryptionPart
	node       *nodePart
	services   *servicesPart
	kubernetes *kubernetesPart
	pods       *podsPart
	gossip     *gossipPart

	// pruneAll asks all reconcilers to prune.
	pruneAll func()
}

func (p *prunePart) Start(_ context.Context, r *runner) error {
	p.pruneAll = r.reconcilers.Prune
	return nil
}

// storeSynced handles the completion of a channel's initial listing.
func (p *prunePart) storeSynced(ctx context.Context, c *peers.Channel) {
	if c.Local {
		p.ownStoreSynced(ctx)
		return
	}
	p.markSynced(ctx, c.ID)
}

// ownStoreSynced handles the completion of the local etcd's initial listing. If
// services come from Kubernetes, their kernel state from the previous run is
// not known to be stale until Kubernetes has synced too.
func (p *prunePart) ownStoreSynced(ctx context.Context) {
	p.node.own.After(ctx, func() { wakeUp(p.gossip.complete) })
	if p.kubernetes.source == nil {
		p.markSynced(ctx, p.cfg.Cluster.ID)
		return
	}
	go func() { // do not block the follower
		for _, complete := range []<-chan struct{}{p.kubernetes.source.Synced(), p.pods.manager.HostPorts()} {
			select {
			case <-complete:
			case <-ctx.Done():
				return
			}
		}
		p.markSynced(ctx, p.cfg.Cluster.ID)
	}()
}

// markSynced marks a cluster as synced once all rows derived from its entries
// are in the tables. Any of its kernel state that is not in the tables is then
// stale.
func (p *prunePart) markSynced(ctx context.Context, id identity.ClusterID) {
	p.node.own.After(ctx, func() {
		p.services.balancer.After(ctx, func() {
			p.encryption.tunnels.After(ctx, func() { p.pruneCluster(id) })
		})
	})
}

// pruneCluster triggers the removal of a cluster's stale state.
func (p *prunePart) pruneCluster(id identity.ClusterID) {
	p.store.channels.SetSynced(id)
	p.transit.client.Kick()
	p.pruneAll()
}
