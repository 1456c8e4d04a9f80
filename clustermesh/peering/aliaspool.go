package peering

import (
	"context"
	"net/netip"
	"slices"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/nodepoll"
)

// aliasPool returns the CIDRs for new aliases.
func (l *localCluster) aliasPool(ctx context.Context) ([]netip.Prefix, error) {
	if !slices.Equal(l.Aliases, addressplan.DefaultPool) {
		return l.Aliases, nil
	}

	nodes, err := nodepoll.RegisteredNodes(ctx, &l.Env)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(nodes, runs06) {
		return addressplan.PoolBeside06, nil
	}
	return addressplan.DefaultPool, nil
}
