package pathcheck

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
)

const (
	// Routine probes find a broken path before traffic does, and one that is
	// broken in one direction while the node's packets look like replies. Each
	// node gets one per routineInterval, or fewer to stay within routineRate,
	// in probes per second.
	routineInterval = time.Second
	routineRate     = 20
	// The same for unreachable nodes, whose probes detect recovery.
	retryInterval = 200 * time.Millisecond
	retryRate     = 100
	// probesPerTick bounds the load when many nodes fail at once.
	probesPerTick = 250
	// restoredTime is how long a verdict of the previous run is kept for a node
	// that does not appear in the tables.
	restoredTime = 2 * time.Minute
)

// Verdict is this node's finding on the path to another.
type Verdict struct {
	State identity.ProbeState
	// Since is when probes found the node unreachable, or zero.
	Since time.Time
}

// schedule decides which nodes are probed when. It does no I/O and reads no
// clock, and its cost per tick is proportional to its targets.
type schedule struct {
	// passive reports whether a node is probed only to verify an accusation.
	passive func(*identity.Node) bool
	random  *rand.Rand

	targets []*target
	byName  map[identity.NodeName]*target
	byKey   map[uint32]*target
	// rtts has the last RTT to each cluster, for nodes that have not replied.
	rtts map[string]time.Duration
	// recovering has the clusters in which a node has recovered since the last
	// tick. Their other nodes probably have too.
	recovering map[string]bool
	// first is where the next tick starts, so that probesPerTick starves none.
	first int
	// routine and unreachable count the targets of each kind at the last tick.
	routine, unreachable int
	started              time.Time
}

func newSchedule(passive func(*identity.Node) bool, random *rand.Rand, now time.Time) *schedule {
	return &schedule{
		passive: passive, random: random, started: now,
		byName: map[identity.NodeName]*target{}, byKey: map[uint32]*target{},
		rtts: map[string]time.Duration{}, recovering: map[string]bool{},
	}
}

// track returns a node's target, and creates it if needed. node may be nil.
func (s *schedule) track(name identity.NodeName, node *identity.Node) *target {
	t := s.byName[name]
	if t == nil {
		t = &target{name: name}
		for t.key == 0 || s.byKey[t.key] != nil {
			t.key = s.random.Uint32()
		}
		s.targets, s.byName[name], s.byKey[t.key] = append(s.targets, t), t, t
	}
	if node != nil {
		t.node = node
	}
	return t
}

// forget removes the targets for which drop returns true.
func (s *schedule) forget(drop func(*target) bool) {
	s.targets = slices.DeleteFunc(s.targets, func(t *target) bool {
		if !drop(t) {
			return false
		}
		delete(s.byName, t.name)
		delete(s.byKey, t.key)
		return true
	})
}

// idle reports whether there is no reason to keep a target. One that was ever
// used is kept, because it may have idle connections.
func (s *schedule) idle(t *target, now time.Time) bool {
	if t.node == nil {
		return now.Sub(s.started) > restoredTime
	}
	return !t.sampled && !t.accused && t.failed.IsZero() && t.traffic.used.IsZero()
}

func (s *schedule) timeout(t *target) time.Duration {
	if t.rtt != 0 {
		return t.timeout(0)
	}
	if rtt, ok := s.rtts[t.name.Cluster]; ok {
		return t.timeout(rtt)
	}
	return t.timeout(unknownRTT)
}

// observe applies a node's activity record.
func (s *schedule) observe(t *target, a Activity, now time.Time) {
	if t.traffic.observe(a, s.timeout(t), now) {
		t.check()
	}
}

// reply applies a probe's reply, and reports whether the nonce is of a target.
func (s *schedule) reply(from netip.Addr, nonce uint64, now time.Time) bool {
	t := s.byKey[uint32(nonce>>32)]
	if t == nil || t.node == nil || t.node.Address != from {
		return false
	}
	if t.reply(uint32(nonce), now) {
		s.recovering[t.name.Cluster] = true
	}
	if t.rtt != 0 {
		s.rtts[t.name.Cluster] = t.rtt
	}
	return true
}

// probe is a probe to send.
type probe struct {
	node  *identity.Node
	nonce uint64
}

// tick updates the verdicts, and returns the probes that are due.
func (s *schedule) tick(now time.Time) (due []probe) {
	routineEvery := max(routineInterval, time.Duration(s.routine)*time.Second/routineRate)
	retryEvery := max(retryInterval, time.Duration(s.unreachable)*time.Second/retryRate)
	s.routine, s.unreachable = 0, 0
	for i, first := 0, s.first; i < len(s.targets); i++ {
		at := (first + i) % len(s.targets)
		t := s.targets[at]
		if t.node == nil {
			continue
		}
		if !t.accused && s.passive(t.node) {
			t.acquit()
			continue
		}
		timeout := s.timeout(t)
		t.expire(timeout, now)
		var every time.Duration
		switch {
		case t.confirmed:
			s.unreachable++
			if every = retryEvery; s.recovering[t.name.Cluster] && now.Sub(t.sentAt[t.sent%window]) > timeout {
				t.next = now
			}
		case t.inDoubt(timeout, now):
			t.next = now
		case t.accused || t.sampled || t.traffic.inUse(now):
			s.routine++
			every = routineEvery
		default:
			continue
		}
		// An interval that has shrunk applies at once.
		if now.Before(t.next) && t.next.Sub(now) <= every || len(due) == probesPerTick {
			continue
		}
		due, s.first = append(due, probe{t.node, t.nonce()}), at+1
		t.markSent(now)
		t.next = now.Add(s.jitter(every))
	}
	clear(s.recovering)
	return due
}

// jitter spreads probes out. It only shortens, so that an interval is a bound.
func (s *schedule) jitter(d time.Duration) time.Duration {
	return d - time.Duration(s.random.Int64N(int64(d/5)+1))
}

// verdicts returns the findings on the nodes that have one.
func (s *schedule) verdicts() map[identity.NodeName]Verdict {
	var all map[identity.NodeName]Verdict
	for _, t := range s.targets {
		if v := t.verdict(); v.State != "" {
			if all == nil {
				all = map[identity.NodeName]Verdict{}
			}
			all[t.name] = v
		}
	}
	return all
}
