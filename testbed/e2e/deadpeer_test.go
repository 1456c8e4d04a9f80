package e2e

import (
	"regexp"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// West stays connected while north, which sorts before it, and one of west's own
// nodes are dead.
func TestDeadClusterLeavesOtherPeersConnected(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	m := apart(t, 2, "east", "west", "north")
	m.connect("east", "west")
	m.connect("east", "north")
	m.command("east/node1", "clustermesh", "status", "--wait", "1m")
	m.kill(testbed.Victim{Kind: "cluster", Cluster: "north"})
	m.kill(testbed.Victim{Kind: "node", Cluster: "west", Node: "node1"})
	m.waitPrinted("east/node1", "north is unreachable", "status", "--verbose")
	// Prometheus' interval: frequent polling would keep the reports fresh.
	scrapes := time.Tick(15 * time.Second)
	for range 3 {
		<-scrapes
		m.wantPrinted(m.command("east/node1", "sh", "-c", "clustermesh metrics | grep peer_connected"),
			`causeway_peer_connected{peer_cluster="west"} 1`, `causeway_peer_connected{peer_cluster="north"} 0`)
	}
	out, _ := run(t, m.bed, "east/node1", "clustermesh", "status", "--verbose")
	if regexp.MustCompile(`north/node.*alive|\d\d% packet loss to cluster west`).MatchString(out) {
		t.Errorf("status reports a dead node as alive, or as packet loss:\n%s", out)
	}
	m.command("east/node2", "clustermesh", "troubleshoot", "west")
}
