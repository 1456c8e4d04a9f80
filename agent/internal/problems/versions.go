package problems

import (
	"fmt"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/phrase"
	"causeway/internal/problem"
	"causeway/internal/version"
)

// maxNamedNodes bounds the nodes that one problem names.
const maxNamedNodes = 3

// unsupportedNodes describes the live nodes that are too old for this agent, once for each
// cluster and version. No feature checks for them by itself.
func unsupportedNodes(txn statedb.ReadTxn, t *table.Tables) (problems problem.List) {
	type group struct{ cluster, version string }
	groups := map[group][]string{}
	for n := range t.Nodes.Objects(txn) {
		if n.IsSupported() {
			continue
		}

		// A node whose agent is down still forwards packets.
		liveness, _, known := t.Liveness.Get(txn, t.Liveness.ByKey(n.NodeName().String()))
		if !known || liveness.Object.State != identity.NodeDead {
			g := group{cluster: n.Cluster, version: n.AgentVersion()}
			groups[g] = append(groups[g], n.Name)
		}
	}

	for g, nodes := range groups {
		names := phrase.Some(nodes, maxNamedNodes)
		err := version.Check(fmt.Sprintf("cluster %s (%s)", g.cluster, names), g.version)
		problems = append(problems, problem.New(problem.Unsupported,
			"%v; until then, policies, access controls, boundaries and scopes may not be enforced there", err).
			About(problem.Cluster, g.cluster))
	}
	return problems.Sorted()
}
