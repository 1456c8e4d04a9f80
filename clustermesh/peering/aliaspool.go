package peering

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"causeway/clustermesh/peering/addressplan"
	"causeway/identity"
)

// aliasPool returns the CIDRs for new aliases.
func (l *localCluster) aliasPool(ctx context.Context) ([]netip.Prefix, error) {
	if !slices.Equal(l.Aliases, addressplan.DefaultPool) {
		return l.Aliases, nil
	}

	nodes, err := registeredNodes(ctx, l.Config)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(nodes, runs06) {
		return addressplan.PoolBeside06, nil
	}
	return addressplan.DefaultPool, nil
}

// registeredNodes returns the nodes of this cluster that have an entry in etcd.
func registeredNodes(ctx context.Context, c *Config) (nodes []identity.Node, err error) {
	entries, err := c.Store.List(ctx, identity.NodesPrefix(c.Self.Cluster))
	if err != nil {
		return nil, fmt.Errorf("list the nodes: %w", err)
	}
	for _, e := range entries {
		if node, err := identity.DecodeNode(e.Key, e.Value); err == nil {
			nodes = append(nodes, node)
		}
	}
	return nodes, nil
}
