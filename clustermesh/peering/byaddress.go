package peering

import (
	"net/netip"
	"slices"

	"causeway/identity"
)

// A cluster that is routed by address may have no pod CIDRs, or hundreds. Older
// releases reject a message that describes such a cluster, even as the other
// side's peer. Messages therefore carry 1 to identity.MaxPodCIDRs, and Settle
// adds the rest from the cluster's etcd.

// noPodCIDR stands for an empty list. It is reserved for documentation (RFC
// 5737).
var noPodCIDR = netip.MustParsePrefix("198.51.100.248/29")

func sentPodCIDRs(c identity.ClusterInfo) []netip.Prefix {
	switch {
	case !c.ByAddress():
		return c.PodCIDRs
	case len(c.PodCIDRs) == 0:
		return []netip.Prefix{noPodCIDR}
	}
	return c.PodCIDRs[:min(len(c.PodCIDRs), identity.MaxPodCIDRs)]
}

func receivedPodCIDRs(c identity.ClusterInfo) []netip.Prefix {
	if c.ByAddress() && slices.Equal(c.PodCIDRs, []netip.Prefix{noPodCIDR}) {
		return nil
	}
	return c.PodCIDRs
}

// noticeAllAliased explains the aliases of two clusters that alias all CIDRs.
func (c *connect) noticeAllAliased() {
	own, peer := c.own.info, c.issuer.info
	shared := peer.Name
	if own.ByAddress() {
		shared = own.Name
	}
	c.notice(StagePlan, "%s has no pod CIDRs per node, and may share its subnets with other machines: "+
		"%s and %s will reach each other's pods only at alias IPs",
		shared, own.Name, peer.Name)
	c.notice(StagePlan, "aliases for %s in %s: %v; see clustermesh peers for later ones",
		peer.Name, own.Name, c.aliases)
}
