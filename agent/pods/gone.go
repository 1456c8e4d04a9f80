package pods

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"causeway/identity"
)

// A pod that went while no agent ran may still have its link when the next one starts:
// the kernel removes it some time after the last user of the pod's namespace has let
// go, and nobody will tell of that pod again.

// doubt notes a restored pod whose namespace is not there. That alone is no proof,
// since this agent may not see the path that an earlier one was told. Needs mu.
func (p *Pods) doubt(ep identity.Endpoint) {
	if _, err := os.Stat(ep.NetNS); errors.Is(err, fs.ErrNotExist) {
		p.doubted = append(p.doubted, ep)
	}
}

// followDoubted disconnects such pods when their links go too, until ctx ends.
func (p *Pods) followDoubted(ctx context.Context) error {
	for {
		select {
		case <-p.linksChanged:
			p.disconnectGone(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

func (p *Pods) disconnectGone(ctx context.Context) {
	p.mu.Lock()
	doubted := slices.Clone(p.doubted)
	p.mu.Unlock()
	for _, ep := range doubted {
		was, err := p.disconnect(ctx, ep.ID(), func(now identity.Endpoint) bool {
			if !now.Created.Equal(ep.Created) {
				return false // another pod has the name by now
			}
			_, there, err := p.findLink(now)
			return err == nil && !there
		})
		if was {
			p.cfg.Log.Info("endpoint was deleted while the agent was down", "endpoint", ep.ID(), "address", ep.Address)
		}
		if err != nil {
			p.cfg.Log.Warn("failed to clean up a deleted endpoint", "endpoint", ep.ID(), "error", err)
		}
	}
}
