package peering

import (
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/internal/helmvalues"
)

// A cluster that is routed by address may have no pod CIDRs, or hundreds. A message
// describes up to 255 clusters, so it carries 1 to identity.MaxPodCIDRs for each, and
// Settle adds the rest from the cluster's etcd.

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

const aliasLimits = "with aliases, Services and DNS work, but a pod's own IP, ipBlock rules that allow it, " +
	"and software that advertises or verifies it (Redis Cluster, Cassandra) do not"

// noticeByAddress explains the pods' addresses if a cluster is routed by address.
func (c *connect) noticeByAddress() {
	own := c.own.info
	peer := c.issuer.info
	if len(c.planned.real.CIDRs) > 0 {
		c.notice(StagePlan, "%s will reach the pods of %s at their real IPs", own.Name, peer.Name)
		c.notice(StagePlan, "%s can claim addresses in %v, and %s in %v: if that is more than their pods' "+
			"subnets, narrow it with %v, and reconnect",
			peer.Name, c.planned.real.CIDRs, own.Name, own.KnownPodCIDRs(), helmvalues.Option("pod-cidr", ""))
	}
	reasons := slices.Clone(c.planned.rejected)
	for _, cidr := range (identity.RealIPs{CIDRs: peer.KnownPodCIDRs()}).Outside(peer.PodCIDRs) {
		if len(reasons) == 0 {
			reasons = append(reasons, fmt.Sprintf("%s has not declared %s", peer.Name, cidr))
		}
	}
	for _, why := range reasons {
		c.notice(StagePlan, "%s will reach pods of %s at alias IPs, because %s", own.Name, peer.Name, why)
	}
	if aliases := podAliases(c.planned.aliases, peer); len(aliases) > 0 {
		c.notice(StagePlan, "aliases for %s in %s: %v; see clustermesh peers for later ones", peer.Name, own.Name, aliases)
	}
	if c.aliasedThere && c.planned.real.Preferred {
		c.notice(StagePlan, "%s will reach pods of %s at alias IPs; for the reason, run there: "+
			"clustermesh peers set-pod-ips %[2]s real --dry-run", peer.Name, own.Name)
	}
	if len(reasons) > 0 || c.aliasedThere || len(c.planned.real.CIDRs) == 0 {
		c.notice(StagePlan, "%s", aliasLimits)
		c.notice(StagePlan, "to switch later: clustermesh peers set-pod-ips %s real, and likewise in %[1]s", peer.Name)
	}
}
