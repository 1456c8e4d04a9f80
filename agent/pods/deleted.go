package pods

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"causeway/identity"
)

// A pod that was deleted while no agent was running may still have its
// interface when the next agent starts. The kernel removes it some time after
// the last reference to the pod's namespace is gone, and nothing reports that
// pod again.

// doubt records a restored pod whose namespace is missing. That alone is no
// proof, because this agent may not see the path that an earlier one was given.
// The caller must hold mu.
func (p *Pods) doubt(ep identity.Endpoint) {
	if _, err := os.Stat(ep.NetNS); errors.Is(err, fs.ErrNotExist) {
		p.doubted = append(p.doubted, ep)
	}
}

// followDoubted disconnects such pods when their interfaces disappear too,
// until ctx is done.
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
				return false // another pod has the name now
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
