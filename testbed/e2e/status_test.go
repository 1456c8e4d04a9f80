package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// TestStatusOutlivesNoFault checks that neither an agent's restart nor a node that was lost
// together with etcd's data leaves a failure in the status.
func TestStatusOutlivesNoFault(t *testing.T) {
	testenv.Release(t, testenv.Store)
	parallel(t)
	m := newMeshOf(t, testbed.Options{Clusters: []string{"east", "west"}, Nodes: 2})
	m.command("east/node1", "clustermesh", "status", "--wait", "2m")

	awaitCluster := func(want string) {
		t.Helper()
		m.eventually("the status of east has "+want, func() string {
			s := askAgent(m, "east/node1", func(c *api.Client) (*api.Status, error) { return c.ForCluster().Status(t.Context()) })
			if got := fmt.Sprintf("ok=%t answered=%d %q", s.OK, s.Findings.Answered.Count, s.Problems); !strings.Contains(got, want) {
				return got
			}
			return ""
		})
	}
	awaitCluster("ok=true answered=2")

	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node2"}
	m.kill(agent)
	awaitCluster("the state of east/node2 is unknown")

	// Start returns only when the agent is healthy.
	started := make(chan error, 1)
	go func() { started <- m.bed.Start(t.Context(), agent) }()
	restarted := m.bed.Client("east", "node2")
	defer restarted.Close()
	m.eventually("the restarted agent has heard from west", func() string {
		peers, err := restarted.Peers(t.Context())
		if err != nil || len(peers) == 0 {
			return fmt.Sprint("no peers: ", err)
		}
		if peers[0].State == api.PeerNotConnected {
			t.Errorf("after a restart, west is not connected: %q", peers[0].Why)
		}
		t.Logf("west is %s", peers[0].State)
		return strings.TrimPrefix(peers[0].State, api.PeerConnected)
	})
	m.inject(<-started)

	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	m.kill(testbed.Victim{Kind: "node", Cluster: "east", Node: "node2"})
	m.kill(store)
	m.inject(os.RemoveAll(m.bed.Internals().Path("east", "kvstore", "data")))
	m.start(store)
	awaitCluster("that were never deleted")
	m.waitPrinted("west/node1", "that were never deleted", "status", "--verbose")

	m.eventually("the lost node is forgotten", func() string {
		if _, err := m.cli("node", "forget", "node2"); err != nil {
			return err.Error()
		}
		return ""
	})

	// Without Kubernetes, only etcd had the Service, and the status asks to apply it again.
	survivor := m.bed.Client("east", "node1")
	defer survivor.Close()
	_, err := survivor.ApplyServices(t.Context(), []byte(shop))
	m.inject(err)
	awaitCluster("ok=true answered=1")
	m.command("west/node1", "clustermesh", "status", "--wait", "2m")
}
