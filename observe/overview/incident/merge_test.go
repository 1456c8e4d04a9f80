package incident

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"causeway/internal/problem"
	"causeway/observe/api"
)

func nodeWith(name string, problems ...api.Problem) *api.Status {
	s := &api.Status{Cluster: "east", Node: name}
	s.AddProblems(problems...)
	s.OK = len(s.Problems) == 0
	return s
}

func merged(nodes ...*api.Status) *api.Status {
	var parts []api.Findings
	for _, s := range nodes {
		parts = append(parts, FindingsOf(s))
	}
	return ForCluster(nodes[0], Merge(parts...))
}

func titles(s *api.Status) (all []string) {
	for _, c := range Of(s).Causes {
		all = append(all, c.Title+c.ReportedBy.Suffix())
	}
	return all
}

func TestEqualProblemsAreFolded(t *testing.T) {
	west := problem.Subject{Kind: problem.Cluster, Name: "west"}
	loss := func(text string) api.Problem {
		return api.Problem{ID: problem.PacketLoss, Subject: west, Message: text}
	}
	drained := func(text string) api.Problem {
		return api.Problem{ID: problem.Drained, Subject: problem.Subject{Kind: problem.Node, Name: "east/a"}, Message: text}
	}
	failing := func(text string) api.Problem { return api.Problem{ID: problem.ClusterFailing, Message: text} }

	path := api.Problem{ID: problem.Unreachable, Cluster: "west", Message: "east/b cannot reach west/x"}
	witness := nodeWith("b", path)
	witness.Unreachable = []api.Unreachable{{From: "east/b", Cluster: "west", Count: 1, Total: 2, Nodes: []string{"x"}}}

	for name, test := range map[string]struct {
		nodes []*api.Status
		want  []string
	}{
		"the nodes' own numbers": {
			[]*api.Status{nodeWith("a", loss("3% to west")), nodeWith("b", loss("4% to west"))},
			[]string{"3% to west (reported by all 2 nodes)"},
		},
		"two problems of one subject": {
			[]*api.Status{nodeWith("a", loss("to west"), loss("from west")), nodeWith("b", loss("from west"))},
			[]string{"from west (reported by all 2 nodes)", "to west (reported by east/a)"},
		},
		"no subject": {
			[]*api.Status{nodeWith("a", failing("shop1")), nodeWith("b", failing("shop2"))},
			[]string{"shop1 (reported by east/a)", "shop2 (reported by east/b)"},
		},
		"a node's name for itself": {
			[]*api.Status{nodeWith("a", drained("this node is drained")), nodeWith("b", drained("a is drained"))},
			[]string{"a is drained (reported by all 2 nodes)"},
		},
		"a path that others have heard of": {
			[]*api.Status{nodeWith("a", path), witness},
			[]string{"west/x cannot be reached (reported by east/b)"},
		},
	} {
		if got := titles(merged(test.nodes...)); !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestTheWorstNodeSpeaksForAServiceOrPeer(t *testing.T) {
	began := time.Now()
	healthy := nodeWith("a")
	healthy.Peers = []api.Peer{{Name: "west", State: api.PeerConnected}}
	diverted := nodeWith("b")
	diverted.Services = []api.Event{{Service: "shop/web", Kind: api.EventFailover, To: []string{"west"}, At: began}}
	diverted.Peers = []api.Peer{{Name: "west", State: api.PeerUnknown}}
	down := nodeWith("c")
	down.Services = []api.Event{{Service: "shop/web", Kind: api.EventServiceDown, At: began}}
	down.Peers = []api.Peer{{Name: "west", State: api.PeerNotConnected}}

	s := merged(healthy, diverted, down)
	if len(s.Services) != 1 || s.Services[0].Message != "shop/web is down (seen only by east/c)" {
		t.Errorf("the Services are %+v", s.Services)
	}
	if s.Peers[0].State != api.PeerNotConnected || healthy.Peers[0].State != api.PeerConnected {
		t.Errorf("west is %s for the cluster, and %s for its healthy node", s.Peers[0].State, healthy.Peers[0].State)
	}
}

func TestMergeIsSmallAndIndependentOfOrder(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var parts []api.Findings
	for i := range 1000 {
		parts = append(parts, FindingsOf(nodeWith(fmt.Sprint("node", i),
			api.Problem{ID: problem.PodNetwork, Message: fmt.Sprint("pod ", random.IntN(300))},
			api.Problem{ID: problem.PathMTU, Message: fmt.Sprint("MTU ", random.IntN(3)), Degraded: true},
		)))
	}

	want := Merge(parts...)
	if len(want.Causes) != maxCausesOfKind+3 || !want.Answered.All {
		t.Errorf("got %d causes of %v", len(want.Causes), want.Answered)
	}
	for range 5 {
		random.Shuffle(len(parts), func(i, j int) { parts[i], parts[j] = parts[j], parts[i] })
		if got := Merge(parts...); !reflect.DeepEqual(got, want) {
			t.Fatalf("another order gives\n%+v\nand not\n%+v", got, want)
		}
	}
}
