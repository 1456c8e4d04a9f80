package agent

import (
	"context"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity"
)

// revokedPart quarantines the backends on this cluster's revoked nodes. Kubernetes
// still lists them as ready, and gossip no longer knows those nodes.
type revokedPart struct {
	noClose
	cfg    Config
	store  *storePart
	gossip *gossipPart
}

func (p *revokedPart) Start(_ context.Context, r *runner) error {
	if p.cfg.Kubernetes.Enabled() && p.cfg.nodeCredentials() {
		r.Go(infallible(func(ctx context.Context) { nodecreds.WatchRevoked(ctx, p.store.client, p.quarantine) }))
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
	p.gossip.liveness.SetRevoked(rows)
}
