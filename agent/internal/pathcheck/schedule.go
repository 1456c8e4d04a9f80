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
	// Nodes without recent traffic share unusedRate, so that an idle node's CPU use
	// does not grow with the mesh. That slows them down to maxUnusedInterval at most.
	unusedRate        = 4
	maxUnusedInterval = 15 * time.Second
	// The same for unreachable nodes, whose probes detect recovery.
	retryInterval = 200 * time.Millisecond
	retryRate     = 50
	// probesPerTick bounds the load when many nodes fail at once.
	probesPerTick = 250
	// Probes share the tunnel's queues with the pods' packets, and a flood can leave room
	// for only one in twenty. So once a reply is overdue, each probe is repeated
	// at repeatInterval. repeatedNodes bounds the load of that in an outage.
	repeatInterval = tick / 10
	repeatedNodes  = 20
	// restoredTime is how long a verdict of the previous run is kept for a node
	// that does not appear in the tables.
	restoredTime = 2 * time.Minute
	// surveyInterval is how often all targets are visited.
	surveyInterval = 2 * time.Second
	// A longer gap between ticks than stallTime means that the agent was not
	// running, and may not have read all replies.
	stallTime = 5 * tick
)

// pace says how often a target is probed.
type pace uint8

const (
	paceNone    pace = iota
	paceDoubt        // on every tick
	paceRoutine      // see routineInterval
	paceUnused       // see unusedRate
	paceRetry        // see retryInterval
	paces
)

// Verdict is this node's finding on the path to another.
type Verdict struct {
	State identity.ProbeState
	// Since is when probes found the node unreachable, or zero.
	Since time.Time
}

// schedule decides which nodes are probed when. It does no I/O and reads no clock.
type schedule struct {
	random *rand.Rand

	byName    map[identity.NodeName]*target
	byKey     map[uint32]*target
	byAddress map[netip.Addr]*target
	// agenda has the targets that may need a probe or a new verdict before the next
	// survey. A tick visits only those, because visiting a thousand targets ten
	// times a second costs more than probing them. Call wake after changing one.
	agenda     []*target
	nextSurvey time.Time
	// count is the number of targets by pace.
	count [paces]int

	// verdicts has the findings on the nodes that have one. The caller may clear
	// changed.
	verdicts map[identity.NodeName]Verdict
	changed  bool

	// rtts has the last RTT to each cluster, for nodes that have not replied.
	rtts map[string]time.Duration
	// recovering has the clusters in which a node has recovered since the last
	// tick. Their other nodes probably have too.
	recovering map[string]bool
	// resumed is the first tick after the last stall.
	started, lastTick, resumed time.Time
}

func newSchedule(random *rand.Rand, now time.Time) *schedule {
	return &schedule{
		random: random, started: now, lastTick: now,
		byName: map[identity.NodeName]*target{}, byKey: map[uint32]*target{}, byAddress: map[netip.Addr]*target{},
		verdicts: map[identity.NodeName]Verdict{}, rtts: map[string]time.Duration{}, recovering: map[string]bool{},
	}
}

// add creates a target without a node.
func (s *schedule) add(name identity.NodeName) *target {
	t := &target{name: name}
	for t.key == 0 || s.byKey[t.key] != nil {
		t.key = s.random.Uint32()
	}
	s.byName[name] = t
	s.byKey[t.key] = t
	s.count[t.pace]++
	return t
}

// setNode gives a target its node's current row, or nil.
func (s *schedule) setNode(t *target, n *identity.Node) {
	if old := t.node; old != nil {
		if s.byAddress[old.Address] == t {
			delete(s.byAddress, old.Address)
		}
		if n != nil && (n.Address != old.Address || n.PodSide() != old.PodSide() || n.Instance != old.Instance) {
			t.restart()
		}
	}
	t.node = n
	if n != nil {
		s.byAddress[n.Address] = t
		s.wake(t)
	}
}

// forget removes a target and its verdict.
func (s *schedule) forget(t *target) {
	s.setNode(t, nil)
	s.publish(t, Verdict{})
	s.count[t.pace]--
	delete(s.byName, t.name)
	delete(s.byKey, t.key)
}

// wake makes the next tick visit a target.
func (s *schedule) wake(t *target) {
	if !t.onAgenda {
		t.onAgenda, s.agenda = true, append(s.agenda, t)
	}
}

func (s *schedule) publish(t *target, v Verdict) {
	if v == t.published {
		return
	}
	t.published = v
	s.changed = true
	s.verdicts[t.name] = v
	if v.State == "" {
		delete(s.verdicts, t.name)
	}
}

// setAccused records whether gossip reports a target as failed.
func (s *schedule) setAccused(t *target, accused bool) {
	if accused != t.accused {
		t.setAccused(accused)
		s.wake(t)
	}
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

// observe applies a node's activity record, and reports whether it shows new traffic.
func (s *schedule) observe(t *target, a Activity, now time.Time) (used bool) {
	before := t.traffic.used
	if t.traffic.observe(a, s.timeout(t), now) {
		t.check()
		s.wake(t)
	}

	used = t.traffic.used != before
	if used && t.pace == paceUnused {
		s.wake(t)
	}
	return used
}

// reply applies a probe's reply, and reports whether the nonce is of a target.
func (s *schedule) reply(from netip.Addr, nonce uint64, now time.Time) bool {
	t := s.byKey[uint32(nonce>>32)]
	if t == nil || t.node == nil || t.node.Address != from {
		return false
	}
	resumed := s.resumed
	if now.Sub(s.lastTick) > stallTime {
		resumed = now
	}
	if t.reply(uint32(nonce), resumed, now) {
		s.recovering[t.name.Cluster] = true
	}
	s.wake(t)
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

// tick updates the verdicts, and returns the probes that are due. Those with
// long intervals wait for a tick with batch set, since a burst costs less CPU.
func (s *schedule) tick(batch bool, now time.Time) (due []probe) {
	judge := s.caughtUp(now)
	recovering := len(s.recovering) > 0
	if recovering || !now.Before(s.nextSurvey) {
		s.survey(now)
	}
	// Most doubts end with the first reply, and their probe replaces a routine one.
	routine := s.count[paceRoutine] + s.count[paceUnused] + s.count[paceDoubt]
	routineEvery := max(routineInterval, time.Duration(routine)*time.Second/routineRate)
	unusedEvery := max(routineEvery, min(time.Duration(s.count[paceUnused])*time.Second/unusedRate, maxUnusedInterval))
	retryEvery := max(retryInterval, time.Duration(s.count[paceRetry])*time.Second/retryRate)
	var served []*target
	s.agenda = slices.DeleteFunc(s.agenda, func(t *target) bool {
		if t.node != nil {
			s.assess(t, judge, now)
		}
		if t.node == nil || t.pace == paceNone {
			t.onAgenda = t.node != nil && t.sent != t.acked
			return !t.onAgenda
		}
		every := routineEvery
		switch t.pace {
		case paceUnused:
			every = unusedEvery
		case paceRetry:
			every = retryEvery
		}
		// An interval that has shrunk applies at once.
		if t.next.Sub(now) > every {
			t.next = now
		}
		urgent := t.pace == paceDoubt || every <= routineInterval || recovering
		if !now.Before(t.next) && (urgent || batch) && len(due) < probesPerTick {
			due = append(due, probe{t.node, t.nonce()})
			served = append(served, t)
			t.markSent(now)
			t.next = now.Add(s.jitter(every, t.every))
			t.every = every
			return true
		}
		t.onAgenda = t.next.Before(s.nextSurvey) || (t.sent != t.acked && !t.confirmed)
		return !t.onAgenda
	})
	// They go last, so that probesPerTick starves no target.
	s.agenda = append(s.agenda, served...)
	clear(s.recovering)
	return due
}

// unanswered returns the last probe of each node that has just stopped replying.
func (s *schedule) unanswered(now time.Time) (again []probe) {
	for _, t := range s.agenda {
		if t.node == nil || t.pace != paceDoubt || t.rtt == 0 || !t.failed.IsZero() {
			continue
		}
		if t.overdue(1, s.timeout(t), now) && len(again) < repeatedNodes {
			again = append(again, probe{t.node, t.lastNonce()})
		}
	}
	return again
}

// caughtUp reports whether missing replies count as lost. After a stall, the
// reader gets one tick to deliver them, even if another stall follows.
func (s *schedule) caughtUp(now time.Time) bool {
	if now.Sub(s.lastTick) > stallTime && s.lastTick.Sub(s.resumed) >= tick {
		s.resumed = now
	}
	s.lastTick = now
	return now.Sub(s.resumed) >= tick
}

// survey forgets the idle targets, and wakes the others.
func (s *schedule) survey(now time.Time) {
	s.nextSurvey = now.Add(surveyInterval)
	for _, t := range s.byKey {
		if s.idle(t, now) {
			s.forget(t)
		} else {
			s.wake(t)
		}
	}
}

// assess updates a target's verdict and pace.
func (s *schedule) assess(t *target, judge bool, now time.Time) {
	timeout := s.timeout(t)
	if t.passive && !t.accused {
		t.acquit()
	} else if judge {
		t.expire(timeout, now)
	}
	s.publish(t, t.verdict())

	s.count[t.pace]--
	switch {
	case t.confirmed:
		t.pace = paceRetry
		if s.recovering[t.name.Cluster] && now.Sub(t.sentAt[t.sent%window]) > timeout {
			t.next = now
		}
	case t.inDoubt(timeout, now):
		t.pace = paceDoubt
		t.next = now
	case t.accused || (!t.passive && t.traffic.inUse(now)):
		t.pace = paceRoutine
	case !t.passive && t.sampled:
		t.pace = paceUnused
	default:
		t.pace = paceNone
	}
	s.count[t.pace]++
}

// jitter spreads probes out. It only shortens, so that an interval is a bound.
// When the interval has grown, it picks any time within it. Nodes that fail
// together would otherwise be probed together, with long gaps in which their
// recovery goes unnoticed.
func (s *schedule) jitter(every, before time.Duration) time.Duration {
	spread := every / 5
	if every > before+spread {
		spread = every
	}
	return every - time.Duration(s.random.Int64N(int64(spread)+1))
}
