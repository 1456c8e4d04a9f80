package pathcheck

import (
	"maps"
	"slices"

	"causeway/identity"
)

// Accusations has the nodes that gossip reports as failed. The value is true if
// the report is about that node, and false if it is about its whole cluster.
type Accusations map[identity.NodeName]bool

// Accused returns the accusations in gossip's rows.
func Accused(self identity.NodeName, nodes []identity.Liveness, clusters []identity.Reach) Accusations {
	states := map[string]identity.ReachState{}
	for _, c := range clusters {
		states[c.Cluster] = c.State
	}
	accused := Accusations{}
	for _, n := range nodes {
		if n.NodeName() != self && n.ReportedDown(states[n.Cluster]) {
			accused[n.NodeName()] = n.ReportedDown(identity.Reachable) || states[n.Cluster] != identity.Unreachable
		}
	}
	return accused
}

// Unwatched adds the nodes that have left gossip after a drain to its accusations.
// Gossip will not report their failure, although they may still have connections.
// Pass the result to [Checker.Accuse] only: to [Merge] they are not accused.
func Unwatched(self identity.NodeName, nodes []identity.Liveness, accused Accusations) Accusations {
	all := Accusations{}
	maps.Copy(all, accused)

	for _, n := range nodes {
		if n.State == identity.NodeLeft && n.NodeName() != self {
			all[n.NodeName()] = true
		}
	}
	return all
}

// Merge applies this node's verdicts to gossip's rows. An accusation quarantines
// a node at once, because gossip is usually faster, but probes have the last word.
//
// A false accusation thus lasts for one RTT, until the node has replied to a probe.
func Merge(nodes []identity.Liveness, accused Accusations, verdicts map[identity.NodeName]Verdict) []identity.Liveness {
	rows := slices.Clone(nodes)
	listed := make(map[identity.NodeName]bool, len(verdicts))
	for i := range rows {
		row := &rows[i]
		v, found := verdicts[row.NodeName()]
		if found {
			listed[row.NodeName()] = true
		}
		_, row.Accused = accused[row.NodeName()]
		apply(row, v)
	}
	// After a restart, the verdicts are known before gossip has rows.
	for name, v := range verdicts {
		if !listed[name] && v.State != identity.ProbeReachable {
			rows = append(rows, identity.Liveness{Cluster: name.Cluster, Node: name.Node, State: identity.NodeAlive})
			apply(&rows[len(rows)-1], v)
		}
	}
	return rows
}

func apply(row *identity.Liveness, v Verdict) {
	switch {
	case v.State == identity.ProbeReachable && row.Accused:
		row.Probe = v.State
		row.Quarantined = row.Draining
	case v.State == identity.ProbeUnreachable, v.State == identity.ProbePending:
		row.Probe = v.State
		row.ProbeFailed = v.Since
		row.Quarantined = true
	case row.Accused:
		row.Probe = identity.ProbePending
	}
}
