package pathcheck

import (
	"testing"
	"time"

	"causeway/identity"
)

func TestNodesThatHaveLeftAreVerifiedButNotAccused(t *testing.T) {
	rows := []identity.Liveness{
		{Cluster: victim.Cluster, Node: victim.Node, State: identity.NodeLeft, Draining: true, Quarantined: true},
	}
	accused := Accused(self, rows, nil)
	if !Unwatched(self, rows, accused)[victim] {
		t.Error("the node is not probed")
	}

	got := Merge(rows, accused, map[identity.NodeName]Verdict{victim: {State: identity.ProbeReachable}})
	if got[0] != rows[0] {
		t.Errorf("while it responds: got %+v, want %+v", got[0], rows[0])
	}
}

func TestMerge(t *testing.T) {
	alive := identity.Liveness{Cluster: victim.Cluster, Node: victim.Node, State: identity.NodeAlive}
	voted := alive
	dead := alive
	drained := alive
	voted.Quarantined = true
	dead.State = identity.NodeDead
	dead.Quarantined = true
	drained.Draining = true
	drained.Quarantined = true
	reachable := Verdict{State: identity.ProbeReachable}
	unreachable := Verdict{State: identity.ProbeUnreachable, Since: time.Unix(1, 0)}
	for _, c := range []struct {
		name    string
		row     identity.Liveness
		cluster identity.ReachState
		verdict Verdict

		probe               identity.ProbeState
		here, inThisCluster bool // quarantined
	}{
		{"healthy", alive, identity.Reachable, Verdict{}, "", false, false},
		{"only this node lost it", alive, identity.Reachable, unreachable, identity.ProbeUnreachable, true, false},
		{"dead, not yet verified", dead, identity.Reachable, Verdict{}, identity.ProbePending, true, true},
		{"dead to its own cluster only", dead, identity.Reachable, reachable, identity.ProbeReachable, false, true},
		{"the speakers lost their route", voted, identity.Unreachable, reachable, identity.ProbeReachable, false, true},
		{"drained and reachable", drained, identity.Unreachable, reachable, identity.ProbeReachable, true, true},
		{"outdated refutation", alive, identity.Reachable, reachable, "", false, false},
	} {
		rows := []identity.Liveness{c.row}
		verdicts := map[identity.NodeName]Verdict{}
		if c.verdict.State != "" {
			verdicts[victim] = c.verdict
		}
		accused := Accused(self, rows, []identity.Reach{{Cluster: victim.Cluster, State: c.cluster}})
		got := Merge(rows, accused, verdicts)
		if len(got) != 1 || got[0].Probe != c.probe || got[0].Quarantined != c.here ||
			got[0].QuarantinedByGossip() != c.inThisCluster {
			t.Errorf("%s: got %+v", c.name, got)
		}
	}
	got := Merge(nil, nil, map[identity.NodeName]Verdict{victim: unreachable})
	if len(got) != 1 || !got[0].Quarantined {
		t.Errorf("before gossip has started: got %+v, want a quarantined row", got)
	}
}
