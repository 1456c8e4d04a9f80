package server

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cilium/statedb"
	"golang.org/x/mod/semver"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/version"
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

// unsupportedNodes describes the live nodes that are too old for this agent, once for each
// cluster and version. No feature checks for them by itself.
func unsupportedNodes(txn statedb.ReadTxn, t *table.Tables) (problems []string) {
	tally := versionTally{}
	for n := range t.Nodes.Objects(txn) {
		if n.IsSupported() {
			continue
		}

		// A node whose agent is down still forwards packets.
		liveness, _, known := t.Liveness.Get(txn, t.Liveness.ByKey(n.NodeName().String()))
		if !known || liveness.Object.State != identity.NodeDead {
			tally.add(n)
		}
	}

	for _, group := range tally {
		names := strings.Join(group.Nodes, ", ")
		if more := group.Count - len(group.Nodes); more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		err := version.Check(fmt.Sprintf("cluster %s (%s)", group.Cluster, names), group.Version)
		problems = append(problems, err.Error()+"; until then, policies, access controls, boundaries and scopes "+
			"may not be enforced there")
	}
	slices.Sort(problems)
	return problems
}

func compareVersions(a, b string) int { return semver.Compare("v"+a, "v"+b) }
