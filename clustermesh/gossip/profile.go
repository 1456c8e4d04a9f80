// Package gossip detects node and cluster failures and distributes updates
// between nodes without etcd. It runs one memberlist pool per cluster and one
// for the mesh, decides the state of unresponsive nodes, and propagates changes
// to node-owned entries as signed deltas.
package gossip

import (
	"math"
	"time"

	"github.com/hashicorp/memberlist"
)

// Profile tunes a pool's failure detection. Each field trades detection latency
// against traffic and false positives for slow nodes.
type Profile struct {
	// ProbeInterval is the time between probes. Every member probes one other
	// member per interval, so a failure is first noticed by whichever member
	// next probes the failed one.
	ProbeInterval time.Duration
	// ProbeTimeout is the timeout for a direct probe. The rest of the interval
	// is used for indirect and TCP probes. It must be well above the RTT, or
	// every probe becomes indirect. It must also be below half the interval, or
	// NACKs from indirect probes arrive too late and the prober considers
	// itself unhealthy (Lifeguard).
	ProbeTimeout time.Duration
	// SuspicionMult scales the time that a member has to refute a suspicion:
	// SuspicionMult * max(1, log10(members)) * ProbeInterval.
	SuspicionMult int
	// GossipInterval is the time between gossip rounds, each of which targets
	// GossipNodes members. The retransmit limit for an update is RetransmitMult
	// times the number of digits in the member count. If it is too low, some
	// members miss the update.
	GossipInterval time.Duration
	GossipNodes    int
	RetransmitMult int
	// PushPullInterval is the time between full state syncs with one member,
	// which recover missed updates.
	PushPullInterval time.Duration
}

// ClusterProfile returns the profile for a cluster pool. A failed member is
// suspected after 0.1 to 0.5 s. Unless it refutes that within 0.2 s (10
// members) to 0.7 s (5,000), its datapath is probed (detector.go). Since
// memberlist's result only triggers that check, probing can be aggressive: a
// false positive costs a few datapath probes.
//
// An interval of 200 ms and a retransmit multiplier of 4 would halve the packet rate. But
// in simulation, a failure among 5,000 nodes then takes 3.3 s in one cluster, and 7.5 s in
// 255, where one update in ten misses a node. A suspicion multiplier of 1 gains nothing up
// to 5,000 nodes, and causes two false suspicions per node and hour at 5% loss.
func ClusterProfile() Profile {
	return Profile{
		ProbeInterval: 100 * time.Millisecond, ProbeTimeout: 40 * time.Millisecond, SuspicionMult: 2,
		GossipInterval: 50 * time.Millisecond, GossipNodes: 3, RetransmitMult: 8, PushPullInterval: 10 * time.Second,
	}
}

// Accused returns the minimum time that a member has been unresponsive when
// memberlist declares it dead, in a pool of the given size. This is one probe
// interval plus the suspicion timeout, minus a margin for timer error.
func (p Profile) Accused(members int) time.Duration {
	refute := float64(p.SuspicionMult) * max(1, math.Log10(float64(max(members, 1)))) * float64(p.ProbeInterval)
	return p.ProbeInterval + time.Duration(refute) - 50*time.Millisecond
}

// meshTimeouts lists the possible probe timeouts of a mesh pool. The pool uses
// the smallest that is at least three RTTs.
var meshTimeouts = []time.Duration{
	80 * time.Millisecond, 160 * time.Millisecond, 320 * time.Millisecond, 640 * time.Millisecond,
	1280 * time.Millisecond,
}

// MeshProfile returns the profile for the pool of all clusters' speakers, given the RTT to the
// farthest one. The probe timeout covers three RTTs, in steps from 80 ms to 1.28 s. The TCP
// timeout is ten times as long, and at least 2 s.
func MeshProfile(rtt time.Duration) Profile {
	timeout := meshTimeouts[len(meshTimeouts)-1]
	for _, t := range meshTimeouts {
		if t >= 3*rtt {
			timeout = t
			break
		}
	}
	return Profile{
		ProbeInterval: timeout * 5 / 2, ProbeTimeout: timeout, SuspicionMult: 2,
		GossipInterval: 50 * time.Millisecond, GossipNodes: 3, RetransmitMult: 8, PushPullInterval: 10 * time.Second,
	}
}

// Apply copies the profile into a memberlist configuration. Other settings keep
// memberlist's LAN defaults, with Lifeguard awareness enabled.
func (p Profile) Apply(c *memberlist.Config) {
	c.ProbeInterval = p.ProbeInterval
	c.ProbeTimeout = p.ProbeTimeout
	c.SuspicionMult = p.SuspicionMult
	c.GossipInterval = p.GossipInterval
	c.GossipNodes = p.GossipNodes
	c.PushPullInterval = p.PushPullInterval
	c.RetransmitMult = p.RetransmitMult
	c.TCPTimeout = max(2*time.Second, 10*p.ProbeTimeout)
	// Compression dominates the cost of sending these hundred-byte packets, and
	// gains nothing.
	c.EnableCompression = false
}
