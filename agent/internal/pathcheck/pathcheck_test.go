package pathcheck

import (
	"net/netip"
	"os"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

const ms = time.Millisecond

func TestPartitionAndHealing(t *testing.T) {
	for _, c := range []struct{ rtt, idle, busy, heal time.Duration }{
		{ms, 2400 * ms, 1700 * ms, 1000 * ms},
		{250 * ms, 3000 * ms, 2400 * ms, 1300 * ms},
		{800 * ms, 4400 * ms, 3700 * ms, 2400 * ms},
	} {
		t.Run(c.rtt.String(), func(t *testing.T) {
			withNetwork(t, 4, c.rtt, func(n *network) {
				for round := range 20 {
					n.setCut(victim, true)
					limit := c.idle
					if round%2 == 0 {
						limit = c.busy
						n.send(true, true, victim)
					}
					n.want(victim, identity.ProbeUnreachable, limit)
					if s := n.state(west(1)); s != "" {
						n.Fatalf("a reachable node is %q", s)
					}
					time.Sleep(time.Duration(round) * 1030 * ms)
					n.setCut(victim, false)
					n.want(victim, "", c.heal)
					time.Sleep(20*time.Second + time.Duration(round)*70*ms)
				}
			})
		})
	}
}

func TestNoVerdictUnderLoss(t *testing.T) {
	for _, rtt := range []time.Duration{ms, 250 * ms, 800 * ms} {
		withNetwork(t, 20, rtt, func(n *network) {
			n.do(func() { n.loss = 0.05 })
			n.rate(1800, func() { n.send(true, true, victim) })
			n.do(func() {
				if n.changes > 0 {
					n.Errorf("%d changes of verdict at %v", n.changes, rtt)
				}
			})
		})
	}
}

// A flood leaves room for few round trips. The short gaps are bridged by repeating probes, and
// the longest one by the patience that they have earned. A failure in the middle of the flood is
// still found.
func TestNoVerdictUnderAFlood(t *testing.T) {
	withNetwork(t, 4, ms, func(n *network) {
		n.do(func() { n.gaps = []int{25, 60, 150} })
		n.rate(60, func() { n.send(true, false, victim) })
		n.do(func() {
			if n.failed[victim] {
				n.Error("the flooded node was found unreachable")
			}
		})

		n.setCut(victim, true)
		n.want(victim, identity.ProbeUnreachable, 5*time.Second)
	})
}

func TestNoVerdictForAJumpInLatencyOrAShortOutage(t *testing.T) {
	withNetwork(t, 4, ms, func(n *network) {
		for i := range 10 {
			n.setCut(victim, true)
			n.send(true, true, victim)
			time.Sleep(800 * ms)
			n.setCut(victim, false)
			time.Sleep(20*time.Second + time.Duration(i)*110*ms)
		}
		n.do(func() { n.rtt = 800 * ms })
		time.Sleep(time.Minute)
		n.do(func() {
			if n.changes > 0 {
				n.Errorf("%d changes of verdict", n.changes)
			}
		})
	})
}

// The node's own packets still arrive, and look like replies.
func TestPartitionInOneDirection(t *testing.T) {
	withNetwork(t, 4, ms, func(n *network) {
		n.setCut(victim, true)
		for range 24 {
			n.do(func() {
				now := uint64(time.Now().UnixNano())
				n.activity[n.addresses[victim]] = Activity{SentTCP: now, Replied: now}
			})
			time.Sleep(100 * ms)
		}
		n.want(victim, identity.ProbeUnreachable, 0)
	})
}

func TestAccusations(t *testing.T) {
	withNetwork(t, 4, 80*ms, func(n *network) {
		n.setCut(victim, true)
		n.checker.Accuse(Accusations{victim: false, west(1): false})
		n.want(west(1), identity.ProbeReachable, 350*ms)
		n.want(victim, identity.ProbeUnreachable, 1300*ms)

		n.setCut(west(1), true)
		n.want(west(1), identity.ProbeUnreachable, 3*time.Second)
		n.setCut(west(1), false)
		n.want(west(1), identity.ProbeReachable, time.Second)
		n.checker.Accuse(nil)
		n.want(west(1), "", 200*ms)
		n.want(victim, identity.ProbeUnreachable, 0)
	})
}

func TestVerdictsSurviveARestart(t *testing.T) {
	withNetwork(t, 4, ms, func(n *network) {
		n.setCut(victim, true)
		n.setCut(west(1), true)
		time.Sleep(5 * time.Second)
		n.stop()
		n.setCut(west(1), false)
		n.start()
		// Quarantined at once, but nothing is reset on old evidence.
		n.want(victim, identity.ProbePending, 0)
		n.want(west(1), identity.ProbePending, 0)
		n.want(west(1), "", time.Second)
		n.want(victim, identity.ProbeUnreachable, 2*time.Second)

		tabletest.Remove(n.T, n.tables, n.tables.Nodes, victim.String())
		n.want(victim, "", time.Second)
		time.Sleep(tick)
		if _, err := os.Stat(n.file); err == nil {
			n.Error("the file remains although all nodes are reachable")
		}
	})
}

func TestChainedModeOnlyVerifiesAccusationsInItsCluster(t *testing.T) {
	withNetwork(t, 1, ms, func(n *network) {
		n.stop()
		neighbor := identity.NodeName{Cluster: self.Cluster, Node: "node1"}
		n.add(neighbor)
		n.chained = true
		n.start()
		n.setCut(neighbor, true)
		n.rate(10, func() { n.send(true, false, neighbor) })
		n.want(neighbor, "", 0)
		n.checker.Accuse(Accusations{neighbor: true})
		n.want(neighbor, identity.ProbeUnreachable, 2500*ms)
		n.checker.Accuse(nil)
		n.want(neighbor, "", 200*ms)
		n.setCut(neighbor, false)
		n.checker.Accuse(Accusations{neighbor: true})
		n.want(neighbor, identity.ProbeReachable, 300*ms)
	})
}

func TestRepliesFromAnotherNodeDoNotCount(t *testing.T) {
	withNetwork(t, 2, ms, func(n *network) {
		n.setCut(victim, true)
		n.want(victim, identity.ProbeUnreachable, 3*time.Second)
		n.checker.mu.Lock()
		nonce := n.checker.schedule.byName[victim].nonce() - 1
		n.checker.mu.Unlock()
		if n.checker.Answered(netip.MustParseAddr("192.168.0.1"), nonce, time.Now()) {
			n.Error("the reply was accepted")
		}
	})
}

func TestUnusedNodesGetFewProbes(t *testing.T) {
	withNetwork(t, 19, ms, func(n *network) {
		if rate := n.rate(60, func() {}); rate > 5 {
			n.Errorf("%.1f probes per second without traffic, want at most 5", rate)
		}
		n.setCut(west(1), true)
		n.want(west(1), identity.ProbeUnreachable, 6500*ms)

		// A node that has had traffic is watched as closely as in a small mesh.
		for i := 2; i < 12; i++ {
			n.send(true, true, west(i))
			time.Sleep(3 * time.Second)
			n.setCut(west(i), true)
			n.want(west(i), identity.ProbeUnreachable, 2400*ms)
		}
	})
}

func TestTrafficIsReported(t *testing.T) {
	withNetwork(t, 4, ms, func(n *network) {
		var used []string
		n.stop()
		n.start(func(c *Checker) {
			c.cfg.Used = func(cluster string) { n.do(func() { used = append(used, cluster) }) }
		})

		n.send(true, true, victim, west(1))
		time.Sleep(time.Minute)
		n.do(func() {
			if len(used) != 1 || used[0] != "west" {
				n.Errorf("one packet to each of two nodes of west is reported as %q", used)
			}
		})
	})
}

func TestCostInALargeMesh(t *testing.T) {
	withNetwork(t, 3000, 30*ms, func(n *network) {
		var used []identity.NodeName
		for i := range 1000 {
			used = append(used, west(i))
		}
		time.Sleep(10 * time.Second)
		for _, c := range []struct {
			name string
			each func()
			most float64
		}{
			{"idle", func() {}, 25},
			{"1,000 nodes that reply", func() { n.send(true, true, used...) }, 25},
			{"one-way UDP to 1,000 nodes", func() { n.send(false, false, used...) }, 45},
		} {
			n.rate(65, c.each)
			if rate := n.rate(60, c.each); rate > c.most {
				n.Errorf("%s: %.0f probes per second, want at most %.0f", c.name, rate, c.most)
			}
		}
		time.Sleep(time.Minute)
		// Routine probes are a minute apart here, so traffic must reveal the failure.
		for _, name := range used[:20] {
			n.setCut(name, true)
			n.send(true, true, name)
			n.want(name, identity.ProbeUnreachable, 2*time.Second)
		}

		// A lost uplink, and its return.
		for _, cut := range []bool{true, false} {
			for _, name := range used {
				n.setCut(name, cut)
			}
			n.rate(6, func() { n.send(true, true, used...) })
			for _, name := range used {
				if got := n.state(name); (got != "") != cut {
					n.Fatalf("cut=%v: %s is %q", cut, name, got)
				}
			}
		}
	})
}

// Replies that arrive during a stall are read late. They were not lost, and their
// delay is not the path's.
func TestStalledAgent(t *testing.T) {
	withNetwork(t, 4, 800*ms, func(n *network) {
		n.setCut(victim, true)
		n.checker.Accuse(Accusations{victim: true})
		time.Sleep(500 * ms)
		n.setCut(victim, false)
		time.Sleep(550 * ms)
		n.do(func() { n.stall = time.Minute })
		time.Sleep(time.Minute + time.Second)
		n.wantNeverFailed(victim)

		n.checker.Accuse(nil)
		n.setCut(victim, true)
		n.want(victim, identity.ProbeUnreachable, 4400*ms)
	})
}

func TestAgentThatStallsRepeatedlyStillDetectsFailures(t *testing.T) {
	withNetwork(t, 4, ms, func(n *network) {
		n.setCut(victim, true)
		for range 200 {
			n.do(func() { n.stall = time.Second })
			time.Sleep(100 * ms)
		}
		n.want(victim, identity.ProbeUnreachable, 0)
		n.do(func() { n.stall = 0 })
		time.Sleep(2 * time.Second)
	})
}

func TestNewPathToANode(t *testing.T) {
	for name, change := range map[string]func(*identity.Node){
		"address": func(n *identity.Node) { n.Address = netip.MustParseAddr("192.0.2.1") },
		"machine": func(n *identity.Node) { n.Instance = "replacement" },
	} {
		t.Run("a new "+name+" gets time for a handshake", func(t *testing.T) {
			withNetwork(t, 4, ms, func(n *network) {
				n.setCut(victim, true)
				n.send(true, true, victim)
				n.change(victim, change)
				time.Sleep(2200 * ms)
				n.setCut(victim, false)
				time.Sleep(5 * time.Second)
				n.wantNeverFailed(victim)
			})
		})
		t.Run("a new "+name+" is verified again", func(t *testing.T) {
			withNetwork(t, 4, ms, func(n *network) {
				n.setCut(victim, true)
				n.checker.Accuse(Accusations{victim: true, west(1): true})
				n.want(victim, identity.ProbeUnreachable, 2*time.Second)
				n.want(west(1), identity.ProbeReachable, 0)
				n.setCut(west(1), true)
				n.change(victim, change)
				n.want(victim, identity.ProbePending, 2*tick)
				n.change(west(1), func(n *identity.Node) { n.Instance = "replacement" })
				n.want(west(1), "", 2*tick)
				n.want(victim, identity.ProbeUnreachable, 3*time.Second)
			})
		})
	}
}

// Choosing the sample is throttled, but that must not delay changes to nodes.
func TestNodeChangesApplyAtOnce(t *testing.T) {
	withNetwork(t, 1000, ms, func(n *network) {
		n.setCut(victim, true)
		n.checker.Accuse(Accusations{victim: true, west(1000): true})
		n.want(victim, identity.ProbeUnreachable, 3*time.Second)
		n.add(west(1000))
		n.want(west(1000), identity.ProbeReachable, 3*tick)
		tabletest.Remove(n.T, n.tables, n.tables.Nodes, victim.String())
		n.want(victim, "", 3*tick/2)
	})
}

func TestSequenceNumbersWrap(t *testing.T) {
	withNetwork(t, 1, 250*ms, func(n *network) {
		for before := range uint32(40) {
			n.checker.mu.Lock()
			target := n.checker.schedule.byName[victim]
			target.sent = -before
			target.acked = -before
			n.checker.mu.Unlock()
			n.setCut(victim, true)
			n.want(victim, identity.ProbeUnreachable, 3*time.Second)
			n.setCut(victim, false)
			n.want(victim, "", 1300*ms)
			time.Sleep(5 * time.Second)
		}
	})
}

func TestSlowDiskDelaysNoVerdict(t *testing.T) {
	withNetwork(t, 4, ms, func(n *network) {
		n.stop()
		n.start(func(c *Checker) {
			write := c.save
			c.save = func(failed map[identity.NodeName]time.Time) error {
				time.Sleep(time.Minute)
				return write(failed)
			}
		})
		time.Sleep(5 * time.Second)
		for i := range 3 {
			n.setCut(west(i), true)
			n.want(west(i), identity.ProbeUnreachable, 2400*ms)
		}
		n.stop()
		n.start()
		n.want(west(2), identity.ProbePending, 0)
	})
}

func TestDoubtChecksANodeBetweenRoutineProbes(t *testing.T) {
	withNetwork(t, 1000, ms, func(n *network) {
		for i := range 10 {
			n.setCut(west(i), true)
			n.checker.Doubt(west(i))
			n.want(west(i), identity.ProbeUnreachable, 3*time.Second)
		}
	})
}

// Each node's probes are far apart, but the first recovery reveals the others.
func TestManyNodesReturnAtOnce(t *testing.T) {
	withNetwork(t, 500, 30*ms, func(n *network) {
		for _, outage := range []time.Duration{5 * time.Second, 8 * time.Second, 14 * time.Second} {
			time.Sleep(flapTime)
			for i := range 500 {
				n.setCut(west(i), true)
				n.send(true, true, west(i))
			}
			time.Sleep(outage)
			n.do(func() { clear(n.cut) })
			time.Sleep(2 * time.Second)
			for i := range 500 {
				n.want(west(i), "", 0)
			}
		}
	})
}

func TestNoVerdictWhileTransitReroutes(t *testing.T) {
	withNetwork(t, 1, 600*ms, func(n *network) {
		row, _, _ := n.tables.Nodes.Get(n.tables.DB.ReadTxn(), n.tables.Nodes.ByKey(victim.String()))
		node := row.Object
		node.Path = identity.PathTransit
		tabletest.Put(n.T, n.tables, n.tables.Nodes, node)
		time.Sleep(time.Second)
		n.setCut(victim, true)
		n.send(true, true, victim)
		time.Sleep(3500 * ms)
		n.setCut(victim, false)
		time.Sleep(10 * time.Second)
		n.do(func() {
			if n.changes > 0 {
				n.Errorf("%d changes of verdict", n.changes)
			}
		})
		n.setCut(victim, true)
		n.want(victim, identity.ProbeUnreachable, 6*time.Second)
	})
}

func TestVerifyNeedsANewReply(t *testing.T) {
	const rtt = 80 * time.Millisecond
	withNetwork(t, 2, rtt, func(n *network) {
		n.setCut(victim, true)
		since := time.Now()
		for _, node := range []identity.NodeName{victim, west(1)} {
			if n.checker.Verify(node, since.Add(time.Nanosecond)) {
				t.Errorf("%s is verified by an earlier reply", node)
			}
		}

		time.Sleep(2*tick + rtt)
		if dead, alive := n.checker.Verify(victim, since.Add(time.Nanosecond)), n.checker.Verify(west(1), since); dead || !alive {
			t.Errorf("the dead node is verified: %t; the live one: %t", dead, alive)
		}
	})
}
