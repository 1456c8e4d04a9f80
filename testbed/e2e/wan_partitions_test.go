package e2e

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Gossip sees nothing wrong here: only one node's tunnel to another is blocked.
func TestNodeFailsOverOnItsOwn(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	t.Parallel()
	const client = "east/node1"
	b := newOutageBed(&mesh{T: t, bed: mustUp(t, testbed.Options{})}, client)
	idle := b.holdIdle(client, "west/node1", "west/node2")
	b.sendTraffic(100 * time.Millisecond)
	b.wantFailover(client, "west/node2", tunnelBlocked(client, "west/node2"), func(fault time.Time) {
		b.wantReset(fault, outageReset, []*held{idle["west/node2"]})
	})
	if b.ownVerdicts() == 0 {
		t.Error("no agent has logged the unreachable node")
	}
	b.wantOpen("the connection to a reachable node", 0, []*held{idle["west/node1"]})
}

func TestPartialPartitionInEachMode(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	testenv.Tools(t, "nft")
	parallel(t)
	const client, between = "east/node1", identity.EncryptInterCluster
	for name, o := range map[string]testbed.Options{
		"chained":           {Network: testbed.NetworkAzureOverlay, Encryption: between},
		"without-pod-cidrs": {Network: testbed.NetworkAzure, Encryption: between, SameRanges: true},
		"overlapping":       {SameRanges: true},
		"ipv6":              {Underlay: testbed.UnderlayIPv6},
		"800ms":             {Distance: testbed.Distance{RTT: 800 * time.Millisecond}},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			b := newOutageBed(&mesh{T: t, bed: mustUp(t, o)}, client)
			b.rtt = o.Distance.RTT
			idle := b.holdIdle(client, "west/node1", "west/node2")
			b.sendTraffic(100 * time.Millisecond)
			b.wantFailover(client, "west/node2", tunnelBlocked(client, "west/node2"), func(fault time.Time) {
				b.wantReset(fault, outageReset, []*held{idle["west/node2"]})
			})
			b.wantOpen("the connection to a reachable node", 0, []*held{idle["west/node1"]})
		})
	}
}

// wantFailover applies partitions that cut a client off from a place, and heals them.
func (b *outageBed) wantFailover(client, lost string, all []testbed.Partition, during func(fault time.Time)) {
	b.Helper()
	fault := time.Now()
	b.partition(all...)
	took := b.settle("after the partition", fault, time.Second, func(_, service string) bool {
		return service == "west" && lost == "west"
	})
	during(fault)
	if s := b.statusOf(client); s.OK || !strings.Contains(strings.Join(s.Problems, " "), lost) {
		b.Errorf("the status of %s does not name %s: %q", client, lost, s.Problems)
	}

	healed := time.Now()
	b.heal(all[0].A, all[0].B)
	back := b.awaitBackend(client, "west", healed, b.nodesAt(lost)...)
	back = max(back, b.awaitBackend(client, "all", healed, b.nodesAt(lost)...))
	b.awaitBackend(client, "proxied", healed, b.nodesAt(lost)...)
	b.Logf("connections stopped failing after %.1f s, and returned after %.1f s", took.Seconds(), back.Seconds())
	promiseWithin(b.T, "failover", took, failoverTime+3*b.rtt)
	// At a distance, the return can include a new WireGuard handshake.
	promiseWithin(b.T, "return", back, failoverTime+10*b.rtt)
	b.eventually("status is ok again", b.statuses)
}

func TestPartialPartitions(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	// Not parallel: this many nodes under traffic need a CPU of their own.
	b := newOutageBed(&mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 4})}, "east/node1", "east/node2",
		"east/node3", "east/node4")
	speakers, other := b.speakers("east")
	b.clients = map[string]*outageClient{other: b.clients[other]}
	b.holdIdle(other, b.nodes...) // waits for all backends
	b.sendTraffic(50 * time.Millisecond)

	for _, c := range []struct {
		name, lost string
		partitions []testbed.Partition
	}{
		{"a node pool has no route", "west/node2", []testbed.Partition{{A: "east", B: "west/node2"}}},
		{"a firewall blocks WireGuard", "west", tunnelBlocked("east", "west")},
		{"a zone has no uplink", "west", []testbed.Partition{{A: other, B: "west"}}},
		{"one direction", "west/node3", []testbed.Partition{{A: other, B: "west/node3", OneWay: true}}},
	} {
		t.Log(c.name)
		// Long enough for the agents to start new WireGuard handshakes.
		b.wantFailover(other, c.lost, c.partitions, func(fault time.Time) {
			<-time.After(time.Until(fault.Add(15 * time.Second)))
		})
	}

	t.Log("two speakers have no uplink")
	idle := slices.Collect(maps.Values(b.holdIdle(other, b.nodes...)))
	fault := time.Now()
	b.partition(testbed.Partition{A: speakers[0], B: "west"}, testbed.Partition{A: speakers[1], B: "west"})
	b.eventually("the speakers' vote", func() string {
		if out := b.command(other, "clustermesh", "members"); !strings.Contains(out, "unreachable") {
			return out
		}
		return ""
	})
	b.wantOpen("after the vote", 3*outageReset, idle)
	b.awaitBackend(other, "all", time.Now(), b.nodesAt("west")...)
	for _, a := range b.clients[other].since(fault) {
		if a.err != nil {
			t.Errorf("a connection to %s failed: %v", a.service, a.err)
		}
	}
}

// speakers returns a cluster's speakers, and a node that is none.
func (b *outageBed) speakers(cluster string) (speakers []string, other string) {
	b.Helper()
	testenv.Eventually(b, "three speakers", func() bool {
		speakers = nil
		for _, n := range b.membersOf(cluster + "/node1").Nodes {
			if n.Cluster == cluster && n.Speaker {
				speakers = append(speakers, n.NodeName().String())
			} else if n.Cluster == cluster {
				other = n.NodeName().String()
			}
		}
		return len(speakers) == 3
	})
	return speakers, other
}
