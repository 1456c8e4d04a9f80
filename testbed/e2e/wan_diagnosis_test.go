package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/testbed"
)

// Status and troubleshoot name the node pairs of a partial outage, blame a port only
// if it is blocked, and recover with the network.
func TestBrokenPairsAreNamed(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	t.Parallel()
	b := diagnosisBed{newMeshOf(t, testbed.Options{Nodes: 4})}
	b.awaitHealthy()
	const wireGuard = "WireGuard handshakes fail: UDP port 51871 (WireGuard) must be open"

	b.cut("east/node1", "west/node2", 51871)
	b.awaitPair("east/node1", "east/node1 cannot reach west/node2 since", wireGuard)
	b.awaitPair("east/node3", "east/node1 cannot reach west/node2 since", "run clustermesh status on east/node1")
	b.wantOnlyPairs("east/node1", "east/node3")
	b.wantFailure("east/node1", "west", "all nodes", "no reply from west/node2 (1 of 4 nodes)", wireGuard)
	b.wantFailure("east/node1", "service/shop", "cannot reach its node west/node2", wireGuard)
	b.wantFailure("east/node3", "west", "east/node1 cannot reach west/node2")
	b.wantPrinted(b.command("east/node1", "clustermesh", "service", "list"), "west 3 of 4 (not on node2)")
	b.wantPrinted(b.command("east/node1", "clustermesh", "members"), "alive, unreachable from this node")
	b.wantPrinted(b.command("east/node1", "sh", "-c", "clustermesh metrics | grep unreachable_nodes"),
		`causeway_unreachable_nodes{node_cluster="west"} 1`)
	b.heal()

	b.cut("east", "west/node2")
	b.awaitPair("east/node1", "east/node1 cannot reach west/node2 since", "no packets get through",
		"also reported by east/node2, east/node3 and east/node4")
	b.wantOnlyPairs("east/node1", "east/node2", "east/node3", "east/node4")
	b.wantNoPort("east/node1", "east/node2", "east/node3", "east/node4", "west/node2")
	b.heal()

	b.cut("east", "west", 51871, 51872)
	b.awaitPair("east/node1", "east/node1 cannot reach any node of west", wireGuard)
	b.heal()

	node := b.nonSpeaker("east")
	b.cut(node, "west")
	b.awaitPair(node, node+" cannot reach any node of west", "no packets get through")
	b.awaitPair("west/node1", "west/node1 cannot reach "+node, "no packets get through")
	b.wantNoPort(node, "west/node1")
	b.heal()
}

type diagnosisBed struct{ *mesh }

// cut drops the given UDP ports between two places, or all packets.
func (b diagnosisBed) cut(from, to string, ports ...uint16) {
	b.Helper()
	partitions := []testbed.Partition{{A: from, B: to, Loss: 100}}
	for i, port := range ports {
		partitions = append(partitions[:i], testbed.Partition{
			A: from, B: to, Loss: 100, Port: testbed.Port{Protocol: l4.UDP, Number: port},
		})
	}
	for _, p := range partitions {
		if err := b.bed.Partition(b.Context(), p); err != nil {
			b.Fatal(err)
		}
	}
}

func (b diagnosisBed) heal() {
	b.Helper()
	if err := b.bed.HealAll(b.Context()); err != nil {
		b.Fatal(err)
	}
	healed := time.Now()
	b.awaitHealthy()
	promiseWithin(b.T, "status is ok after a partition heals", time.Since(healed), 4*time.Second)
}

func (b diagnosisBed) statusOf(node string) *api.Status {
	b.Helper()
	cluster, name, _ := strings.Cut(node, "/")
	client := b.bed.Client(cluster, name)
	defer client.Close()
	status, err := client.Status(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	return status
}

// awaitHealthy waits until no node has a problem or is degraded.
func (b diagnosisBed) awaitHealthy() {
	b.Helper()
	began := time.Now()
	last := ""
	b.eventually("all nodes are healthy", func() string {
		for _, cluster := range []string{"east", "west"} {
			for _, node := range b.nodesOf(cluster) {
				if problems := b.statusOf(cluster + "/" + node).ProblemDetails; len(problems) > 0 {
					last = fmt.Sprint(cluster, "/", node, ": ", problems)
					return last
				}
			}
		}
		return ""
	})
	b.Logf("healthy after %s; the last problem was %s", time.Since(began), last)
}

// awaitPair waits until a node reports a broken pair with all the parts.
func (b diagnosisBed) awaitPair(node string, parts ...string) {
	b.Helper()
	b.eventually(fmt.Sprintf("%s reports %q", node, parts), func() string {
		status := b.statusOf(node)
		for _, p := range status.ProblemDetails {
			if p.ID == problem.Unreachable && !status.OK && containsEach(p.Message, parts...) {
				b.Logf("%s: %v", node, status.ProblemDetails)
				return ""
			}
		}
		return fmt.Sprint(status.ProblemDetails)
	})
}

func (b diagnosisBed) wantOnlyPairs(nodes ...string) {
	b.Helper()
	for _, node := range nodes {
		b.eventually(node+" reports the outage once", func() string {
			if all := b.statusOf(node).ProblemDetails; len(all) != 1 || all[0].ID != problem.Unreachable {
				return fmt.Sprint(all)
			}
			return ""
		})
	}
}

var portAdvice = regexp.MustCompile(`(?i)\bports? \d+|only over TCP|certificate`)

func (b diagnosisBed) wantNoPort(nodes ...string) {
	b.Helper()
	for _, node := range nodes {
		if text := fmt.Sprint(b.statusOf(node).ProblemDetails); portAdvice.MatchString(text) {
			b.Errorf("%s names a cause without evidence: %s", node, text)
		}
	}
}

func (b diagnosisBed) wantFailure(node, subject string, parts ...string) {
	b.Helper()
	out, code := run(b.T, b.bed, node, "clustermesh", "troubleshoot", subject)
	b.Log(out)
	if code != 1 || !containsEach(out, parts...) || strings.Contains(out, "targetPort") {
		b.Errorf("troubleshoot %s on %s: exit code %d, want 1 and %q", subject, node, code, parts)
	}
}

func (b diagnosisBed) nonSpeaker(cluster string) string {
	b.Helper()
	for _, n := range b.statusOf(cluster + "/node1").Gossip.Nodes {
		if n.Cluster == cluster && !n.Speaker {
			return n.NodeName().String()
		}
	}
	b.Fatalf("all nodes of %s are speakers", cluster)
	return ""
}
