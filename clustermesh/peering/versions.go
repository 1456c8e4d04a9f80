package peering

import (
	"context"
	"fmt"

	"causeway/identity"
	"causeway/internal/version"
)

// The version boundary between clusters. Each cluster checks the other's description and
// its own nodes before a connect, a merge or a path change alters anything.
//
// A description comes from a running agent. Peer records and the cluster's entry in etcd
// are no evidence, because they keep the version of the agent that last wrote them.

// checkNodeVersions rejects this cluster if one of its nodes runs an unsupported version,
// which its description does not show. Only that error matches [version.ErrUnsupported].
func (l *localCluster) checkNodeVersions(ctx context.Context) error {
	entries, err := l.Store.List(ctx, identity.NodesPrefix(l.Self.Cluster))
	if err != nil {
		return fmt.Errorf("list the nodes: %w", err)
	}

	for _, e := range entries {
		node, err := identity.DecodeNode(e.Key, e.Value)
		if err != nil {
			continue // No cluster would use the node.
		}
		if err := version.Check("node "+node.NodeName().String(), node.Release); err != nil {
			return err
		}
	}
	return nil
}
