package peering

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
)

// DefaultAliases is the default alias pool. Its IPv4 CIDR is reserved, so no server
// behind a default route has an address in it.
var DefaultAliases = []netip.Prefix{identity.AliasCIDR, netip.MustParsePrefix("fdca:5e00::/24")}

// privateCIDRs are those that no server on the internet has: RFC 1918, 6598, 2544 and 4193.
var privateCIDRs = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("198.18.0.0/15"), netip.MustParsePrefix("fc00::/7"),
}

// IsPublic reports whether servers on the internet may have addresses in a CIDR.
func IsPublic(cidr netip.Prefix) bool {
	return !isWithin(cidr, privateCIDRs)
}

// aliasPool returns the CIDRs for new aliases.
func (l *localCluster) aliasPool(ctx context.Context) ([]netip.Prefix, error) {
	if !slices.Equal(l.Aliases, DefaultAliases) {
		return l.Aliases, nil
	}

	nodes, err := registeredNodes(ctx, l.Config)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(nodes, runs06) {
		return poolBeside06, nil
	}
	return DefaultAliases, nil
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
