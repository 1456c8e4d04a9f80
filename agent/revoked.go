package agent

import (
	"context"
	"slices"

	"causeway/identity"
	"causeway/internal/trust/nodecreds"
)

// watchRevoked quarantines the backends on this cluster's revoked nodes. Kubernetes
// still lists them as ready, and gossip no longer knows those nodes.
func (a *agent) watchRevoked(ctx context.Context) error {
	if a.kubernetes == nil || !a.cfg.nodeCredentials() {
		return nil
	}
	nodecreds.WatchRevoked(ctx, a.own().Store, func(names []string) {
		var rows []identity.Liveness
		for _, name := range names {
			if name != a.cfg.Node.Name {
				rows = append(rows, identity.Liveness{
					Cluster: a.cfg.Cluster.Name, Node: name, State: identity.NodeDead, Quarantined: true,
					Reason: "revoked",
				})
			}
		}
		a.life.update(func(l *gossiper) { l.revoked = rows })
	})
	return nil
}

// withRevoked replaces gossip's rows for revoked nodes.
func withRevoked(nodes, revoked []identity.Liveness) []identity.Liveness {
	return append(slices.DeleteFunc(slices.Clone(nodes), func(n identity.Liveness) bool {
		return slices.ContainsFunc(revoked, func(r identity.Liveness) bool { return r.NodeName() == n.NodeName() })
	}), revoked...)
}
