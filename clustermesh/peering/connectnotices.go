package peering

import (
	"fmt"
	"slices"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/helmvalues"
)

// A cluster that is routed by address may have no pod CIDRs, or hundreds. A message
// describes up to 255 clusters, so it carries 1 to identity.MaxPodCIDRs for each, and
// Settle adds the rest from the cluster's etcd.

const aliasLimits = "with aliases, Services and DNS work, but a pod's own IP, ipBlock rules that allow it, " +
	"and software that advertises or verifies it (Redis Cluster, Cassandra) do not"

// noticeByAddress explains the pods' addresses if a cluster is routed by address.
func (c *connect) noticeByAddress() {
	own := c.own.Info
	peer := c.issuer.Info
	if len(c.planned.Real.CIDRs) > 0 {
		c.notice(StagePlan, "%s will reach the pods of %s at their real IPs", own.Name, peer.Name)
		c.notice(StagePlan, "%s can claim addresses in %v, and %s in %v: if that is more than their pods' "+
			"subnets, narrow it with %v, and reconnect",
			peer.Name, c.planned.Real.CIDRs, own.Name, own.KnownPodCIDRs(), helmvalues.Option("pod-cidr", ""))
	}
	reasons := slices.Clone(c.planned.Rejected)
	for _, cidr := range (identity.RealIPs{CIDRs: peer.KnownPodCIDRs()}).Outside(peer.PodCIDRs) {
		if len(reasons) == 0 {
			reasons = append(reasons, fmt.Sprintf("%s has not declared %s", peer.Name, cidr))
		}
	}
	for _, why := range reasons {
		c.notice(StagePlan, "%s will reach pods of %s at alias IPs, because %s", own.Name, peer.Name, why)
	}
	if aliases := records.PodAliases(c.planned.Aliases, peer); len(aliases) > 0 {
		c.notice(StagePlan, "aliases for %s in %s: %v; see clustermesh peers for later ones", peer.Name, own.Name, aliases)
	}
	if c.aliasedThere && c.planned.Real.Preferred {
		c.notice(StagePlan, "%s will reach pods of %s at alias IPs; for the reason, run there: "+
			"clustermesh peers set-pod-ips %[2]s real --dry-run", peer.Name, own.Name)
	}
	if len(reasons) > 0 || c.aliasedThere || len(c.planned.Real.CIDRs) == 0 {
		c.notice(StagePlan, "%s", aliasLimits)
		c.notice(StagePlan, "to switch later: clustermesh peers set-pod-ips %s real, and likewise in %[1]s", peer.Name)
	}
}
