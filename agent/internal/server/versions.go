package server

import (
	"cmp"
	"slices"

	"github.com/cilium/statedb"
	"golang.org/x/mod/semver"

	"causeway/identity"
	"causeway/observe/api"
)

const maxNamedNodes = 3

// versionTally groups nodes by cluster and version.
type versionTally map[[2]string]*api.Behind

func (s *Server) nodesBehind(txn statedb.ReadTxn) []api.Behind {
	tally := versionTally{}
	for row := range s.Tables.Nodes.All(txn) {
		tally.add(row.Object)
	}
	return tally.behind()
}

func (t versionTally) add(n identity.Node) {
	key := [2]string{n.Cluster, n.AgentVersion()}
	group := t[key]
	if group == nil {
		group = &api.Behind{Cluster: n.Cluster, Version: n.AgentVersion()}
		t[key] = group
	}
	group.Count++
	if group.Count <= maxNamedNodes {
		group.Nodes = append(group.Nodes, n.Name)
	}
}

// behind returns the groups that do not run the newest version.
func (t versionTally) behind() (groups []api.Behind) {
	newest := ""
	for _, group := range t {
		if compareVersions(group.Version, newest) > 0 {
			newest = group.Version
		}
	}
	for _, group := range t {
		group.Newest = newest
		if compareVersions(group.Version, newest) < 0 {
			groups = append(groups, *group)
		}
	}
	slices.SortFunc(groups, func(a, b api.Behind) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), compareVersions(a.Version, b.Version))
	})
	return groups
}

func compareVersions(a, b string) int { return semver.Compare("v"+a, "v"+b) }
