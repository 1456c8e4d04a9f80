package gossip

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
)

var lostWest = []UnreachableNodes{{Cluster: "west", Count: 1, Nodes: []string{"n1"}, Since: 1000}}

// waitReporters waits until a node has the reports of count others.
func (m *mesh) waitReporters(at string, count int) {
	m.Helper()
	m.eventually(fmt.Sprintf("%s has %d reports", at, count), func() string {
		if got := m.nodes[at].Overview().Unreachable; len(got) != count {
			return fmt.Sprint(got)
		}
		return ""
	})
}

func TestUnreachableNodesAreSharedInTheCluster(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := newMesh(t)
		for _, name := range []string{"east/n1", "east/n2", "east/n3", "west/n1"} {
			m.add(name)
		}
		m.start()
		reporter := m.nodes["east/n2"]
		reader := m.nodes["east/n1"]

		reporter.SetUnreachable(lostWest)
		time.Sleep(reportDelay - 100*time.Millisecond)
		if got := reader.Overview().Unreachable; len(got) > 0 {
			t.Errorf("shared before gossip could accuse the node: %v", got)
		}
		m.waitReporters("east/n1", 1)
		if got := reader.Overview().Unreachable[reporter.Self]; !reflect.DeepEqual(got, lostWest) {
			t.Errorf("got %v, want %v", got, lostWest)
		}
		m.waitReporters("east/n2", 0)
		m.waitReporters("west/n1", 0)

		reporter.SetUnreachable(nil)
		time.Sleep(500 * time.Millisecond)
		if got := reader.Overview().Unreachable; len(got) > 0 {
			t.Errorf("still reported after the outage: %v", got)
		}

		reporter.SetUnreachable(lostWest)
		m.waitReporters("east/n1", 1)
		m.killNode("east/n2")
		m.waitReporters("east/n1", 0)
	})
}

func TestOnlySomeNodesReport(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := newMesh(t)
		for i := range MaxReporters + 2 {
			m.add(fmt.Sprintf("east/n%d", i))
		}
		m.start()
		entries := []UnreachableNodes{{Cluster: "east", Count: 1, Nodes: []string{"n0"}}}
		for i := range MaxReporters {
			m.nodes[fmt.Sprintf("east/n%d", i+1)].SetUnreachable(entries)
		}
		last := m.nodes[fmt.Sprintf("east/n%d", MaxReporters+1)]
		m.waitReporters(last.Self.String(), MaxReporters)
		last.SetUnreachable(entries)
		time.Sleep(2 * reportDelay)
		if _, ok := m.nodes["east/n0"].Overview().Unreachable[last.Self]; ok {
			t.Error("one node too many reports")
		}
		m.nodes["east/n1"].SetUnreachable(nil)
		m.eventually("the silent node takes the free place", func() string {
			if _, ok := m.nodes["east/n0"].Overview().Unreachable[last.Self]; !ok {
				return "it is silent"
			}
			return ""
		})
	})
}

func TestReportIsBounded(t *testing.T) {
	huge := slices.Repeat([]UnreachableNodes{{
		Cluster: strings.Repeat("c", 32), Count: 5000, Nodes: slices.Repeat([]string{strings.Repeat("n", 60)}, 5000),
		Since: time.Now().Unix(),
	}}, 255)
	value := encode(&facts{Draining: true, Unreachable: limitReport(huge)})
	if len(value) > maxPacket/2 {
		t.Errorf("the facts have %d bytes", len(value))
	}
}

func TestOwnViewOverridesTheEffectOnBackends(t *testing.T) {
	own := map[string]identity.Liveness{}
	g := &Gossip{OwnView: func(n identity.NodeName) identity.Liveness { return own[n.String()] }}
	problems := func() (string, identity.Reach) {
		rows := []identity.Liveness{
			{Cluster: "east", Node: "n3", State: identity.NodeDead, Reason: "silent", Quarantined: true},
			{Cluster: "west", Node: "n1", State: identity.NodeAlive, Quarantined: true},
		}
		reaches := []identity.Reach{{
			Cluster: "west", State: identity.Unreachable, Reason: "2 of 3", Quarantined: true,
			Votes: map[string]bool{"east/n1": false, "east/n2": true, "east/n4": false},
		}}
		refuted := g.applyOwnView(rows, reaches)
		var o Overview
		o.addLivenessProblems(rows, reaches, refuted)
		return strings.Join(o.Problems.Messages(), "\n"), reaches[0]
	}
	if got, reach := problems(); strings.Count(got, "get no new connections") != 2 || !reach.Quarantined {
		t.Errorf("without own findings: %s\n%+v", got, reach)
	}
	own["east/n3"] = identity.Liveness{Accused: true, Probe: identity.ProbeReachable}
	own["west/n1"] = own["east/n3"]
	got, reach := problems()
	if strings.Contains(got, "no new connections") || !strings.Contains(got, "(east/n1, east/n4)") ||
		reach.Quarantined {
		t.Errorf("refuted: %s\n%+v", got, reach)
	}
}
