package gossip

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
)

func meshOf(t *testing.T, names ...string) *mesh {
	m := newMesh(t)
	for _, name := range names {
		m.add(name)
	}
	return m
}

// separate sets the RTT, and the loss in each direction, between a cluster and the
// others.
func (m *mesh) separate(cluster string, rtt time.Duration, loss float64) {
	for _, a := range m.nodes {
		for _, b := range m.nodes {
			if a.row.Cluster == cluster && b.row.Cluster != cluster {
				m.net.setRTT(a.row.Address, b.row.Address, rtt)
				m.net.lose(a.row.Address, b.row.Address, loss)
				m.net.lose(b.row.Address, a.row.Address, loss)
			}
		}
	}
}

// staysHealthy fails the test if during d any node reports a problem, or any
// speaker votes against a cluster.
func (m *mesh) staysHealthy(d time.Duration) {
	m.Helper()
	for start := time.Now(); time.Since(start) < d; time.Sleep(250 * time.Millisecond) {
		for name, n := range m.nodes {
			o := n.Overview()
			problems := o.Problems.Messages()
			for _, t := range o.Transitions {
				if t.To != string(identity.Reachable) && t.At.After(start) {
					problems = append(problems, fmt.Sprintf("%+v", t))
				}
			}
			n.Gossip.mu.Lock()
			for cluster, vote := range n.facts.own.Votes {
				if vote != identity.Reachable {
					problems = append(problems, fmt.Sprintf("it votes %s %s", cluster, vote))
				}
			}
			n.Gossip.mu.Unlock()
			if len(problems) > 0 {
				m.Fatalf("%s after %s: %s", name, time.Since(start), strings.Join(problems, "; "))
			}
		}
	}
}

// within fails the test unless done returns true within the limit.
func (m *mesh) within(limit time.Duration, what string, done func() bool) {
	m.Helper()
	start := time.Now()
	if !testenv.Poll(limit, done) {
		m.Fatalf("not within %s: %s", limit, what)
	}
	m.Logf("%s after %s", what, time.Since(start).Round(time.Millisecond))
}

func (n *node) meshPool() PoolView {
	for _, p := range n.Overview().Pools {
		if p.Name == meshPool {
			return p
		}
	}
	return PoolView{}
}

// withDistantWest runs a test on east and north, which are near each other, and
// west. North has a single node, so its votes rest on the fewest probes.
func withDistantWest(t *testing.T, test func(*mesh)) {
	for _, c := range []struct {
		rtt  time.Duration
		loss float64
	}{{250 * time.Millisecond, 0.02}, {800 * time.Millisecond, 0.05}} {
		t.Run(c.rtt.String(), func(t *testing.T) {
			inFakeTime(t, func(t *testing.T) {
				m := meshOf(t, "east/n1", "east/n2", "east/n3", "west/n1", "west/n2", "north/n1")
				m.separate("west", c.rtt, c.loss)
				m.start()
				test(m)
			})
		})
	}
}

func TestNoFalseVerdictsAtADistance(t *testing.T) {
	testenv.Release(t, testenv.Large)
	withDistantWest(t, func(m *mesh) { m.staysHealthy(10 * time.Minute) })
}

// Real failures are still found at a distance, and a distant peer does not slow
// down the detection of near ones.
func TestFailuresWithADistantPeer(t *testing.T) {
	testenv.Release(t, testenv.Large)
	withDistantWest(t, func(m *mesh) {
		m.staysHealthy(20 * time.Second)
		east := m.nodes["east/n1"]
		north := m.nodes["north/n1"]
		m.killNode("east/n3")
		m.within(2*time.Second, "a near node is out", func() bool { return north.liveness("east/n3").Quarantined })
		m.net.power(m.nodes["west/n2"].row.Address, false)
		m.within(5*time.Second, "a distant node is out", func() bool { return east.liveness("west/n2").Quarantined })
		m.net.power(north.row.Address, false)
		m.within(3*time.Second, "a near cluster is out", func() bool { return east.reachOf("north").Quarantined })
		m.net.power(m.nodes["west/n1"].row.Address, false)
		m.within(5*time.Second, "a distant cluster is out", func() bool { return east.reachOf("west").Quarantined })
	})
}

// In a cluster of two, another cluster confirms a failure. Its first echoes are
// unanswered only because their replies are still on the way.
func TestDistantHelperWaitsForReplies(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshOf(t, "east/n1", "west/n1", "west/n2")
		m.separate("west", 800*time.Millisecond, 0)
		m.start()
		time.Sleep(10 * time.Second)
		a := m.nodes["west/n1"].row.Address
		b := m.nodes["west/n2"].row.Address
		m.net.lose(a, b, 1)
		m.net.lose(b, a, 1)
		m.staysHealthy(10 * time.Second)
	})
}

// The mesh pool's timeouts suit the RTT before they make anything look wrong, at
// the start and when the RTT rises.
func TestMeshPoolFollowsTheRTT(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshOf(t, "east/n1", "east/n2", "west/n1", "west/n2")
		east := m.nodes["east/n1"]
		m.separate("west", 150*time.Millisecond, 0)
		m.start()
		m.within(time.Second, "the timeout admits 150 ms", func() bool {
			return east.meshPool().Profile.ProbeTimeout > 300*time.Millisecond
		})
		m.staysHealthy(15 * time.Second)
		m.separate("west", 10*time.Millisecond, 0)
		m.staysHealthy(20 * time.Second)
		if p := east.meshPool(); p.Profile != MeshProfile(0) || len(p.Members) != 4 {
			t.Errorf("at 10 ms the pool is %+v", p)
		}
		m.separate("west", 800*time.Millisecond, 0)
		m.staysHealthy(20 * time.Second)
		if p := east.meshPool(); p.Profile != MeshProfile(800*time.Millisecond) || len(p.Members) != 4 {
			t.Errorf("at 800 ms the pool is %+v", p)
		}
	})
}

// Every node learns of a new RTT within seconds, for affinity: nearest.
func TestPublishedRTTFollowsAChange(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshOf(t, "east/n1", "east/n2", "east/n3", "east/n4", "west/n1")
		m.separate("west", 30*time.Millisecond, 0)
		m.start()
		for _, ms := range []float64{30, 200, 30} {
			m.separate("west", time.Duration(ms)*time.Millisecond, 0)
			m.within(8*time.Second, fmt.Sprint("the RTT is ", ms), func() bool {
				return !slices.ContainsFunc([]string{"east/n1", "east/n2", "east/n3", "east/n4"}, func(name string) bool {
					rtt := m.nodes[name].reachOf("west").RTT
					return rtt < ms || rtt > ms*1.2
				})
			})
			time.Sleep(3 * time.Second)
		}
	})
}

// Jitter, spikes and echoes that waited for a session do not move the estimate by
// the 20% that would reorder clusters.
func TestRTTFilterIsSteady(t *testing.T) {
	const rtt = 100 * time.Millisecond
	var f rttFilter
	now := time.Now()
	chance := rand.New(rand.NewPCG(1, 2))
	queued := func() {
		for waited := 2 * time.Second; waited >= 0; waited -= 80 * time.Millisecond {
			f.add(rtt+waited, now)
		}
	}
	queued()
	for i := range 5000 {
		now = now.Add(400 * time.Millisecond)
		sample := rtt*8/10 + time.Duration(chance.Int64N(int64(rtt*4/10)))
		if chance.IntN(50) == 0 {
			sample += time.Second
		}
		f.add(sample, now)
		if i%100 == 99 {
			queued()
		}
		if got := f.confirmed(now); i > 20 && (got-rtt).Abs() > rtt*12/100 {
			t.Fatalf("after %d samples the estimate is %s", i, got)
		}
	}
}

// A node that is cut off from one member stays in the pool through indirect
// probes. That is no blocked UDP port, also not when it heals.
func TestPartitionIsNoBlockedPort(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshOf(t, "east/n1", "east/n2", "west/n1", "west/n2")
		m.start()
		a := m.nodes["east/n1"].row.Address
		b := m.nodes["west/n2"].row.Address
		for _, loss := range []float64{1, 0} {
			m.net.lose(a, b, loss)
			m.net.lose(b, a, loss)
			m.staysHealthy(12 * time.Second)
		}
	})
}

// The other clusters still reach west, so none accuses its members when it is cut
// off from east. Only east's own datapath probes reveal that.
func TestTenClustersNeedFewProbesToFindAPartition(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := newMesh(t)
		m.moreClusters = []string{"a", "b", "c", "d", "e", "f", "g"}
		for _, cluster := range append([]string{"east", "west", "north"}, m.moreClusters...) {
			m.add(cluster + "/n1")
		}
		m.start()
		time.Sleep(5 * time.Second)

		const seconds = 10
		m.echoes.Store(0)
		time.Sleep(seconds * time.Second)
		if rate := float64(m.echoes.Load()) / seconds / 10; rate > 3.5 {
			t.Errorf("an idle node sends %.1f datapath probes per second, want at most 3.5", rate)
		}

		east := m.nodes["east/n1"]
		west := m.nodes["west/n1"]
		m.net.lose(east.row.Address, west.row.Address, 1)
		m.net.lose(west.row.Address, east.row.Address, 1)
		m.within(4*time.Second, "east finds west unreachable", func() bool {
			return east.reachOf("west").State == identity.Unreachable
		})
	})
}

// The requester converts the RTT into a number of echoes that are still on their way.
// That must also hold for a speaker, which probes the same node for its vote, and for a
// reply that takes a little longer than the estimate.
func TestEchoesOnTheirWayAreNotLost(t *testing.T) {
	helperName := identity.NodeName{Cluster: "east", Node: "n1"}
	subject := identity.NodeName{Cluster: "west", Node: "n2"}
	address := netip.MustParseAddr("192.0.2.2")
	input := detectorInput{samples: map[string]map[identity.NodeName]netip.Addr{"west": {subject: address}}}

	for rtt := 100 * time.Millisecond; rtt <= 2*time.Second; rtt += 100 * time.Millisecond {
		start := time.Now()
		timing := DefaultTiming()
		requester := newDetector(identity.NodeName{Cluster: "west", Node: "n1"}, timing)
		requester.meshAlive("east", rtt, start)

		// The helper's own probes of west are overdue.
		helper := newDetector(helperName, timing)
		helper.meshMembers("west", 2, false, start.Add(-time.Minute))

		var lost uint32
		run := func(from, to time.Duration) {
			for elapsed := from; elapsed < to; elapsed += stepInterval {
				now := start.Add(elapsed)
				helper.probeRequested(subject, address, "requester", now)
				for _, action := range helper.tick(input, now) {
					if sent, ok := action.(sendObservation); ok {
						lost = requester.lostEchoes(sent.observation)
					}
				}
			}
		}

		firstReply := rtt * 12 / 10
		run(0, firstReply)
		if lost >= timing.OtherEchoes {
			t.Errorf("at %s, %d echoes count as lost before the first reply is due", rtt, lost)
		}
		run(firstReply, firstReply+time.Second)
		if lost < timing.OtherEchoes {
			t.Errorf("at %s, only %d echoes count as lost a second later", rtt, lost)
		}
	}
}
