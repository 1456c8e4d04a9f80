package rollback

import (
	"causeway/agent/api"
	"causeway/identity"
)

var (
	scopes = Loss{
		Feature: "scopes", Fatal: true,
		Effect: "the peer would be cut off, or its Peering would reconnect it without a scope",
		Fix: "disconnect the peer and delete its Peering, or remove the scope: " +
			"in its Peering, or with clustermesh peers set-scope PEER --export all --import all",
	}
	hubs = Loss{
		Feature: "hubs", Effect: "clusters that are connected through a hub would lose their connection",
		Fix: "disconnect the peers behind a hub; in a hub, run clustermesh hub deny",
	}
	aliasIDs = Loss{
		Feature: "alias IDs", Effect: "no traffic would pass between the clusters", Fix: "disconnect the peer",
	}
	merges = Loss{
		Feature: "mesh merge", Effect: "the merge would stay unfinished",
		Fix: "wait until clustermesh status no longer reports it",
	}
	unknownPeers = Loss{
		Feature: "unchecked peers", Effect: "peers with a scope, a hub or an alias ID would be cut off",
		Fix: "repair what clustermesh status reports",
	}
)

// CheckMesh adds the losses that an agent's status reveals. err is the failure to get it.
func (all *Losses) CheckMesh(status *api.Status, err error) {
	if err != nil {
		all.Add(unknownPeers, err.Error())
		return
	}
	for _, p := range status.Peers {
		if p.State == "left" {
			continue
		}
		if p.Scope.Limited() {
			all.Add(scopes, "peer "+p.Name)
		}
		if p.IDAlias != (identity.IDAlias{}) {
			all.Add(aliasIDs, "peer "+p.Name)
		}
		if p.Transit != nil && (p.Transit.Hub != "" || p.Transit.Spoke) {
			all.Add(hubs, "peer "+p.Name)
		}
	}
	for _, p := range status.ProblemDetails {
		if p.ID == api.ProblemMerge {
			all.Add(merges, p.Message)
		}
	}
}
