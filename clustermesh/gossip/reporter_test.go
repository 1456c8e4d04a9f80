package gossip

import (
	"crypto/ed25519"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"causeway/identity"
)

// unstarted returns the speaker east/n0, without pools, and the nodes of its two
// peers.
func unstarted(t *testing.T, size int) (*Gossip, []identity.Node) {
	_, key, _ := ed25519.GenerateKey(nil)
	g, err := New(Config{
		Self: identity.NodeName{Cluster: "east", Node: "n0"}, Peers: []string{"north", "west"}, SigningKey: key,
		KeyFile: filepath.Join(t.TempDir(), "keys"), Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	g.facts.own.Speaker = true
	var nodes []identity.Node
	for i := range size {
		nodes = append(nodes, identity.Node{
			Cluster: g.Peers[i%2], Name: fmt.Sprint("n", i), Address: netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}),
		})
	}
	g.SetNodes(nodes)
	return g, nodes
}

// After any sequence of changes, the rows are those that a visit of every node gives.
func TestRowsFollowEveryChange(t *testing.T) {
	g, nodes := unstarted(t, 40)
	random := rand.New(rand.NewPCG(1, 2))
	rep := g.reporter
	states := []identity.LivenessState{identity.NodeAlive, identity.NodeSuspect, identity.NodeDead}
	votes := []identity.ReachState{identity.Reachable, identity.Unreachable, identity.ReachControlPlaneDown}
	var before []identity.Liveness
	for step := range 2000 {
		name := nodes[random.IntN(len(nodes))].NodeName()
		switch random.IntN(7) {
		case 0:
			g.verdicts.put(name, verdict{State: states[random.IntN(3)], Since: int64(step)})
		case 1:
			g.verdicts.issue(issueVerdict{subject: name, state: states[random.IntN(3)], private: true}, time.Now())
		case 2:
			g.facts.byNode[name] = facts{Draining: random.IntN(2) == 0}
		case 3:
			g.facts.own.Votes[name.Cluster] = votes[random.IntN(3)]
		case 4:
			g.facts.own.Silent[name.Cluster] = []string{name.Node}
		case 5:
			g.SetNodes(nodes[random.IntN(len(nodes)):])
		case 6:
			g.verdicts.forget(name.Cluster)
		}
		changed := rep.refresh(time.Now())
		view := rep.view()
		for name := range g.dir.nodes {
			view.Nodes[name] = NodeView{State: g.verdicts.stateOf(name), Draining: g.facts.byNode[name].Draining, Known: true}
		}
		byNode, byCluster := Quarantine(view)
		var want []identity.Liveness
		for name := range g.dir.nodes {
			want = append(want, rep.row(name, byNode[name], byCluster[name.Cluster]))
		}
		slices.SortFunc(want, func(a, b identity.Liveness) int { return compareNames(a.NodeName(), b.NodeName()) })
		if got, _ := rep.snapshot(); !slices.Equal(got, want) {
			t.Fatalf("step %d: rows are\n%v, want\n%v", step, got, want)
		}
		if !changed && !slices.Equal(before, want) {
			t.Fatalf("step %d: a change was not reported", step)
		}
		before = want
	}
}

// Speakers publish RTTs constantly. That must not cost more in a larger mesh.
func TestRefreshCostIsIndependentOfMesh(t *testing.T) {
	allocations := func(size int) float64 {
		g, _ := unstarted(t, size)
		return testing.AllocsPerRun(5, func() {
			g.reporter.refresh(time.Now())
			g.reporter.snapshot()
		})
	}
	if small, large := allocations(10), allocations(2000); large > small+10 {
		t.Errorf("a refresh makes %v allocations with 10 nodes, and %v with 2,000", small, large)
	}
}
