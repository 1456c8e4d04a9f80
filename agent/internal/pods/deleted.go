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

// noteMissingNetNS records a restored pod whose namespace is missing. That alone
// is no proof, because this agent may not see the path that an earlier one was
// given. The caller must hold mu.
func (r *registry) noteMissingNetNS(ep identity.Endpoint) {
	if _, err := os.Stat(ep.NetNS); errors.Is(err, fs.ErrNotExist) {
		r.missingNetNS = append(r.missingNetNS, ep)
	}
}

// reapDeleted disconnects such pods when their interfaces disappear too,
// until ctx is done.
func (r *registry) reapDeleted(ctx context.Context) error {
	for {
		select {
		case <-r.linksChanged:
			r.disconnectGone(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

func (r *registry) disconnectGone(ctx context.Context) {
	r.mu.Lock()
	suspects := slices.Clone(r.missingNetNS)
	for _, ep := range r.byID {
		if ep.Network != "" { // No kubelet retries a DEL that its runtime has missed.
			suspects = append(suspects, ep)
		}
	}
	r.mu.Unlock()
	for _, ep := range suspects {
		removed, err := r.disconnect(ctx, ep.ID(), func(now identity.Endpoint) bool {
			if !now.Created.Equal(ep.Created) {
				return false // another pod has the name now
			}
			_, exists, err := r.findLink(now)
			return err == nil && !exists
		})
		if removed {
			r.cfg.Log.Info("removed an endpoint whose interface is gone", "endpoint", ep.ID(), "address", ep.Address)
		}
		if err != nil {
			r.cfg.Log.Warn("failed to clean up a deleted endpoint", "endpoint", ep.ID(), "error", err)
		}
	}
}
