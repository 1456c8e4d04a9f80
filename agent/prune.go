package agent

import (
	"context"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/pods"
	"causeway/agent/internal/services"
	"causeway/agent/internal/tunnels"
	"causeway/clustermesh"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/tunnel/transit"
)

// prunePart determines when a cluster's state from the previous run is stale, and
// has the reconcilers remove it.
type prunePart struct {
	noClose
	channels        *peers.Channels
	transit         *transit.Client
	tunnels         *tunnels.Deriver
	own             *clustermesh.Own
	balancer        *services.Deriver
	kubernetes      *watch.Source
	redirectsKnown  <-chan struct{}
	wakeGatewayPath func()
	pods            *pods.Pods
	entriesComplete chan struct{}

	// pruneAll asks all reconcilers to prune.
	pruneAll func()
}

func (p *prunePart) Start(_ context.Context, r *runner) error {
	p.pruneAll = r.reconcilers.Prune
	return nil
}

// storeSynced handles the completion of a channel's initial listing. Any of the cluster's
// kernel state that is not derived from it is stale. If an etcd is empty, this is delayed so
// that its nodes can publish again. A node whose maps were empty has nothing to prune, and
// skips that delay for its own etcd.
func (p *prunePart) storeSynced(ctx context.Context, c *peers.Channel) {
	p.afterDerived(ctx, c, func() {
		p.channels.SetSynced(c.ID)
		p.transit.Kick()
		p.pruneAll()
	})
}

// storeRestored handles a channel's last known entries, which make nothing stale.
func (p *prunePart) storeRestored(ctx context.Context, c *peers.Channel) {
	p.afterDerived(ctx, c, func() {
		p.channels.SetRestored(c.ID)
		if c.Local {
			p.transit.Kick()
		}
		p.wakeGatewayPath()
	})
}

// afterDerived calls done once all rows derived from a channel's entries are in the
// tables. If the local cluster's services come from Kubernetes, that must have
// synced too.
func (p *prunePart) afterDerived(ctx context.Context, c *peers.Channel, done func()) {
	// The derivation may wait for the gateway objects' translation, which waits for this.
	p.channels.SetApplied(c.ID)

	derive := func() {
		p.own.After(ctx, func() {
			p.balancer.After(ctx, func() { p.tunnels.After(ctx, done) })
		})
	}
	if c.Local {
		p.own.After(ctx, func() { wait.Notify(p.entriesComplete) })
	}
	if !c.Local || p.kubernetes == nil {
		derive()
		return
	}
	go func() { // do not block the follower
		sources := []<-chan struct{}{p.kubernetes.Synced(), p.pods.HostPorts()}
		if p.redirectsKnown != nil {
			sources = append(sources, p.redirectsKnown)
		}
		for _, complete := range sources {
			if !awaitClosed(ctx, complete) {
				return
			}
		}
		derive()
	}()
}
