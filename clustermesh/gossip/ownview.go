package gossip

import (
	"maps"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/internal/problem"
)

// applyOwnView adds the findings of this node's own probes to the rows. It returns
// the number of accused nodes that they reach, by cluster.
func (g *Gossip) applyOwnView(rows []identity.Liveness, reaches []identity.Reach) map[string]int {
	if g.OwnView == nil {
		return nil
	}
	refuted := map[string]int{}
	for i := range rows {
		row := &rows[i]
		own := g.OwnView(row.NodeName())
		if own.Probe == "" {
			continue
		}
		row.Accused = own.Accused
		row.Quarantined = own.Quarantined
		row.Probe = own.Probe
		row.ProbeFailed = own.ProbeFailed
		if own.Probe == identity.ProbeReachable {
			refuted[row.Cluster]++
		}
	}
	for i := range reaches {
		reaches[i].Quarantined = reaches[i].Quarantined && refuted[reaches[i].Cluster] == 0
	}
	return refuted
}

// clusterProblem describes an unreachable cluster, of which this node itself
// reaches the given number of nodes.
func clusterProblem(r identity.Reach, reached int) problem.Problem {
	var speakers []string
	for _, name := range slices.Sorted(maps.Keys(r.Votes)) {
		if !r.Votes[name] {
			speakers = append(speakers, name)
		}
	}
	reason := r.Reason
	if len(speakers) > 0 && !r.LinkDown {
		reason += " (" + strings.Join(speakers, ", ") + ")"
	}
	if reached > 0 {
		return problem.New(problem.Gossip,
			"cluster %s is partly unreachable: %s; this node keeps using the backends that it still "+
				"reaches there", r.Cluster, reason)
	}
	return problem.New(problem.Gossip,
		"cluster %s is unreachable: %s; its backends get no new connections", r.Cluster, reason)
}

// nodeProblem describes a suspect or dead node.
func nodeProblem(row identity.Liveness) problem.Problem {
	if row.Probe == identity.ProbeReachable && !row.Quarantined {
		return problem.New(problem.Gossip,
			"node %s is reported %s: %s; this node still reaches it, and keeps using its backends",
			row.NodeName(), row.State, row.Reason)
	}
	return problem.New(problem.Gossip,
		"node %s is %s: %s; its backends get no new connections",
		row.NodeName(), row.State, row.Reason)
}
