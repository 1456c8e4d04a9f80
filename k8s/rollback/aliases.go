package rollback

import (
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/observe/api"
)

var (
	newAliases = Loss{
		Feature: "aliases in " + identity.AliasCIDR.String(),
		Effect:  "these addresses would count as reserved, and EndpointSlices that name them would be ignored",
		Fix:     "disconnect the peers, and connect them again after the rollback",
	}
	newPool = Loss{
		Feature: "an alias pool in " + identity.AliasCIDR.String(), Fatal: true, Effect: "agents would not start",
		Fix: "pass another pool, or none, to clustermesh upgrade --aliases",
	}
)

// CheckPeers adds the peers that have aliases in a CIDR which the previous version rejects.
func (all *Losses) CheckPeers(peers []api.Peer) {
	for _, p := range peers {
		if slices.ContainsFunc(slices.Concat(p.Aliases, p.SpareAliases), func(a identity.Alias) bool {
			return a.Local.Overlaps(identity.AliasCIDR)
		}) {
			all.Add(newAliases, "peer "+p.Name)
		}
	}
}

// CheckAliasPool adds a configured pool that the previous version rejects.
func (all *Losses) CheckAliasPool(pool []netip.Prefix) {
	if slices.ContainsFunc(pool, identity.AliasCIDR.Overlaps) {
		all.Add(newPool, "--aliases")
	}
}
