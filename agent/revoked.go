package agent

import (
	"context"

	"causeway/agent/internal/liveness"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity"
	"causeway/kvstore"
)

// revokedPart quarantines the backends on this cluster's revoked nodes. Kubernetes
// still lists them as ready, and gossip no longer knows those nodes.
type revokedPart struct {
	noClose
	cfg      Config
	store    kvstore.Store
	liveness *liveness.Writer
}

func (p *revokedPart) Start(_ context.Context, r *runner) error {
	if p.cfg.Kubernetes.Enabled() && p.cfg.nodeCredentials() {
		r.Go(infallible(func(ctx context.Context) { nodecreds.WatchRevoked(ctx, p.store, p.quarantine) }))
	}
	return nil
}

func (p *revokedPart) quarantine(names []string) {
	var rows []identity.Liveness
	for _, name := range names {
		if name != p.cfg.Node.Name {
			rows = append(rows, identity.Liveness{
				Cluster: p.cfg.Cluster.Name, Node: name, State: identity.NodeDead, Quarantined: true, Reason: "revoked",
			})
		}
	}
	p.liveness.SetRevoked(rows)
}
