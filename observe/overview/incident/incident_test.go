package incident

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
)

var began = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// healthyStatus is that of east/node1, with two nodes in east and in west.
func healthyStatus() *api.Status {
	s := &api.Status{
		Cluster: "east", Node: "node1",
		Stores: []api.Store{{Cluster: "east", Local: true, Connected: true}, {Cluster: "west", Connected: true}},
		Peers:  []api.Peer{{Name: "west", State: "connected", Control: api.Plane{OK: true}, Gossip: api.Plane{OK: true}}},
	}
	s.Gossip.Clusters = []identity.Reach{{Cluster: "west", State: identity.Reachable}}
	for _, cluster := range []string{"east", "west"} {
		for _, node := range []string{"node1", "node2"} {
			s.Gossip.Nodes = append(s.Gossip.Nodes, api.NodeLiveness{
				Cluster: cluster, Node: node, State: identity.NodeAlive,
				Here: cluster == "east" && node == "node1",
			})
		}
	}
	return s
}

func disconnect(s *api.Status, why ...string) {
	s.Peers[0].State = "not connected"
	s.Peers[0].Why = why
	s.Peers[0].StateSince = began
	for _, text := range why {
		s.AddProblems(api.Problem{ID: problem.Peer, Message: text, Cluster: "west"})
	}
}

func losePath(s *api.Status, nodes ...string) {
	s.Unreachable = []api.Unreachable{{From: "east/node1", Cluster: "west", Count: len(nodes), Total: 2, Nodes: nodes, Since: began}}
	s.AddProblems(api.Problem{ID: problem.Unreachable, Message: "no probe reply", Cluster: "west"})
}

func powerOffWest(s *api.Status) {
	s.Gossip.Clusters[0].State = identity.Unreachable
	s.Stores[1].Connected = false
	s.Gossip.Clusters[0].Since = began
	s.Peers[0].Control.OK = false
	s.Peers[0].Gossip.OK = false
	losePath(s, "node1", "node2")
	disconnect(s, "dial tcp: i/o timeout", "no reply through the tunnel", "gossip")
	s.AddProblems(api.Problem{ID: problem.Gossip, Message: "cluster west", Cluster: "west", Code: problem.CodeClusterDown})
	s.AddProblems(api.Problem{ID: problem.FailOpen, Message: "all backends", Cluster: "west"})
}

func loseEtcd(s *api.Status) {
	s.Stores[0].Connected = false
	s.Stores[0].LastContact = began
	s.AddProblems(api.Problem{ID: problem.Etcd, Message: "etcd of cluster east: connection refused", Cluster: "east"})
}

const etcdStopped = "its StatefulSet has 0 replicas"

// stopEtcd adds the problems that a node of a Kubernetes cluster reports.
func stopEtcd(s *api.Status) {
	loseEtcd(s)
	cause := problem.EtcdDown("east")
	disconnect(s, "west cannot read it")
	s.ProblemDetails[len(s.ProblemDetails)-1].Cause = cause
	s.AddProblems(
		api.Problem{ID: problem.Export, Message: "nothing is exported", Cause: cause},
		api.Problem{ID: problem.Etcd, Message: etcdStopped, Code: problem.CodeNoQuorum, Cause: cause})
}

func killNode2(s *api.Status) {
	s.Gossip.Nodes[1].State = identity.NodeDead
	s.Gossip.Nodes[1].Since = began
	s.AddProblems(api.Problem{ID: problem.Gossip, Message: "node east/node2", Cluster: "east", Code: problem.CodeNodeDown})
}

func TestIncident(t *testing.T) {
	for name, test := range map[string]struct {
		fault func(*api.Status)
		// want has each cause's title and number of consequences, and then the next command.
		want string
	}{
		"a cluster is off": {powerOffWest, "west is unreachable (6); troubleshoot west"},
		"an unrelated problem is not hidden, and does not lead": {
			func(s *api.Status) {
				s.AddProblems(api.Problem{ID: problem.MapFull, Message: "a map is full"})
				powerOffWest(s)
			},
			"west is unreachable (6); a map is full (0); troubleshoot west",
		},
		"only this node has lost a cluster": {
			func(s *api.Status) { losePath(s, "node1", "node2"); disconnect(s, "no reply") },
			"west is unreachable from this node (2); troubleshoot west",
		},
		"one path": {
			func(s *api.Status) { losePath(s, "node2") },
			"east/node1 cannot reach west/node2 (1); troubleshoot west",
		},
		"this node is cut off": {
			func(s *api.Status) { loseEtcd(s); powerOffWest(s); killNode2(s) },
			"east/node1 reaches no other node (8); members",
		},
		"a node died long before the peer": {
			func(s *api.Status) { powerOffWest(s); killNode2(s); s.Gossip.Nodes[1].Since = began.Add(-time.Hour) },
			"west is unreachable (6); east/node2 is down (1); troubleshoot west",
		},
		"the local etcd": {loseEtcd, "the etcd of east is unreachable (1); troubleshoot"},
		"the local etcd, and a peer that cannot read it": {
			stopEtcd,
			"the etcd of east is unreachable (4); troubleshoot",
		},
		"the local etcd, and the peer's": {
			func(s *api.Status) {
				loseEtcd(s)
				disconnect(s, "peer west is not connected: etcd of cluster west: refused")
			},
			"the etcd of east is unreachable (1); west is not connected (1); troubleshoot",
		},
		"a node is dated by its first lost probes": {
			func(s *api.Status) {
				killNode2(s)
				s.Gossip.Nodes[1].ProbeFailed, s.Gossip.Nodes[1].Since = began, began.Add(5*time.Second)
			},
			"east/node2 is down (1); members",
		},
		"a peer without agents": {
			func(s *api.Status) {
				s.Gossip.Clusters[0].State = identity.ReachControlPlaneDown
				disconnect(s, "gossip", "status query")
			},
			"no agent of west responds (2); troubleshoot west",
		},
		"a dead node": {killNode2, "east/node2 is down (1); members"},
	} {
		s := healthyStatus()
		test.fault(s)
		incident := Of(s)

		var parts []string
		for _, c := range incident.Causes {
			parts = append(parts, fmt.Sprintf("%s (%d)", c.Title, len(c.Consequences)))
		}
		if got := strings.Join(append(parts, strings.Join(incident.Next(), " ")), "; "); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
		if len(parts) > 0 && !incident.Causes[0].Since.Equal(began) {
			t.Errorf("%s: it began at %v, want %v", name, incident.Causes[0].Since, began)
		}

		for _, p := range s.ProblemDetails {
			if !slices.ContainsFunc(incident.Causes, func(c Cause) bool { return c.Title == p.Message || slices.Contains(c.Consequences, p) }) {
				t.Errorf("%s: the problem %q is lost", name, p.Message)
			}
		}
	}
}

func TestControllerExplainsLostEtcd(t *testing.T) {
	s := healthyStatus()
	stopEtcd(s)
	if got := Of(s).Causes[0].Detail; got != etcdStopped {
		t.Errorf("the detail is %q", got)
	}
}
