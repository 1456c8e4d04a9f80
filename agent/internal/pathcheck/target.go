package pathcheck

import (
	"cmp"
	"time"

	"causeway/identity"
)

const (
	// tick is the scheduler's resolution, and the interval between probes while
	// a node is in doubt.
	tick = 100 * time.Millisecond
	// lostProbes is the number of consecutive lost probes that make a node
	// unreachable. With 5% loss in each direction, one run in 10^10 is that long.
	lostProbes = 10
	// lostFirstProbes replaces it for a node that has never replied, which may
	// need a WireGuard handshake first, or not know this node yet.
	lostFirstProbes = 25
	// On the transit path, packets are lost while they are rerouted around a failed
	// transit node. That takes about rerouteTime plus rerouteRTTs round trips.
	rerouteTime = 300 * time.Millisecond
	rerouteRTTs = 2
	// A path that lost lossyProbes in a row and then replied is overloaded, not broken.
	// For lossyTime, it may lose lossyFactor times as many as another.
	lossyProbes = 3
	lossyTime   = 5 * time.Second
	lossyFactor = 3
	// window is the number of probes for which a late reply still counts.
	window = 32
	// recoveryReplies is the number of consecutive replies that restore a node.
	// One is enough if gossip has seen the node return too. Otherwise it is
	// doubled if the node failed within flapTime of its last recovery.
	recoveryReplies = 3
	flapTime        = time.Minute
	// unknownRTT is assumed until a node of the cluster has replied.
	unknownRTT = 800 * time.Millisecond
	// maxRTT limits a measurement, because a probe may have waited in a queue for
	// a whole outage.
	maxRTT = window * tick
	// slack allows for queues and scheduling, on top of the RTT.
	slack = 150 * time.Millisecond
)

// target is the state of the path to one node. It does no I/O.
type target struct {
	name identity.NodeName
	// node is nil while a restored node is not in the tables.
	node *identity.Node
	// passive is set if the node is probed only to verify an accusation, and
	// sampled if it is probed even without traffic.
	passive, sampled bool
	// onAgenda is set while the target is in schedule.agenda.
	onAgenda bool
	pace     pace
	// next is when the next probe is due, and every the interval that it is based on.
	next  time.Time
	every time.Duration

	// key is the upper half of the probes' nonces. The lower half is their
	// sequence number.
	key uint32
	// sent is the sequence number of the last probe, and acked the highest that
	// was answered.
	sent, acked uint32
	// proven is when the last probe that was answered was sent.
	proven time.Time
	// streak counts consecutive replies.
	streak int
	// lossy is when a reply last ended a run of lossyProbes lost probes.
	lossy time.Time
	// rtt is the smoothed RTT, or 0 before the first reply.
	rtt     time.Duration
	traffic traffic

	// failed is when the node became unreachable, or zero if it is reachable.
	// confirmed means that the last lostProbes probes were all lost.
	failed    time.Time
	confirmed bool
	recovered time.Time
	// failedFirst means that the node failed before its first reply. A slow first
	// handshake is no sign of flapping.
	failedFirst bool

	// accused is set while gossip reports a failure. A reply to a probe after
	// accusedAt, a sequence number, refutes it.
	accused   bool
	accusedAt uint32
	// cleared means that gossip has withdrawn an accusation since the node failed.
	cleared bool
	// checkAfter keeps the node in doubt until a later probe is answered.
	checkAfter uint32
	checking   bool

	// published is the target's entry in schedule.verdicts.
	published Verdict
	// sentAt is a ring, indexed by sequence number. It is last, so that the other
	// fields share few cache lines.
	sentAt [window]time.Time
}

// timeout returns how long a reply may take. fallback is the RTT to assume if
// none was measured.
func (t *target) timeout(fallback time.Duration) time.Duration {
	rtt := t.rtt
	if rtt == 0 {
		rtt = fallback
	}
	return rtt + rtt/4 + slack
}

// overdue reports whether at least n probes since the last reply have timed out.
func (t *target) overdue(n uint32, timeout time.Duration, now time.Time) bool {
	if t.sent-t.acked < n {
		return false
	}
	nth := t.acked + n
	return t.sent-nth >= window || now.Sub(t.sentAt[nth%window]) > timeout
}

// check puts the node in doubt until it replies to a new probe.
func (t *target) check() {
	if !t.checking {
		t.checking = true
		t.checkAfter = t.sent
	}
}

// setAccused records that gossip has made or withdrawn an accusation.
func (t *target) setAccused(accused bool) {
	t.accused = accused
	t.accusedAt = t.sent
	t.next = time.Time{}
	t.cleared = !accused
	if accused {
		t.checking = true
		t.checkAfter = t.sent
	}
}

// acquit discards the evidence against the node.
func (t *target) acquit() {
	t.acked = t.sent
	t.failed = time.Time{}
	t.confirmed = false
	t.checking = false
}

// restart discards the measurements, because the path has changed. An unreachable
// node stays quarantined until the new path is verified.
func (t *target) restart() {
	t.acked = t.sent
	t.accusedAt = t.sent
	t.checkAfter = t.sent
	t.rtt = 0
	t.streak = 0
	t.confirmed = false
	t.checking = true
}

// inDoubt reports whether the node needs a probe on every tick.
func (t *target) inDoubt(timeout time.Duration, now time.Time) bool {
	return !t.confirmed && (t.checking || !t.failed.IsZero() || t.overdue(1, timeout, now))
}

// expire declares the node unreachable if enough probes have timed out.
func (t *target) expire(timeout time.Duration, now time.Time) {
	limit := uint32(lostProbes)
	if !t.accused && t.failed.IsZero() {
		if t.rtt == 0 {
			limit = lostFirstProbes
		} else if now.Sub(t.lossy) < lossyTime {
			limit *= lossyFactor
		}
		if t.node.Path == identity.PathTransit {
			limit += uint32((rerouteTime + rerouteRTTs*timeout) / tick)
		}
	}
	if t.confirmed || !t.overdue(limit, timeout, now) {
		return
	}
	t.confirmed = true
	t.streak = 0
	if t.failed.IsZero() {
		t.failed = now
		t.failedFirst = t.rtt == 0
		t.cleared = false
	}
}

// nonce returns the nonce of the next probe.
func (t *target) nonce() uint64 { return uint64(t.key)<<32 | uint64(t.sent+1) }

func (t *target) lastNonce() uint64 { return uint64(t.key)<<32 | uint64(t.sent) }

// markSent records that the next probe was sent.
func (t *target) markSent(now time.Time) {
	t.sent++
	t.sentAt[t.sent%window] = now
}

// reply records the reply to a probe, unless it is a duplicate or too old. It
// reports whether the node has recovered. Only a probe sent at or after resumed
// measures the RTT.
func (t *target) reply(seq uint32, resumed, now time.Time) (recovered bool) {
	// The differences stay correct when the sequence numbers wrap.
	if t.sent-seq >= min(t.sent-t.acked, window) {
		return false
	}
	if sent := t.sentAt[seq%window]; !sent.Before(resumed) {
		rtt := min(max(now.Sub(sent), time.Microsecond), maxRTT)
		t.rtt = cmp.Or(t.rtt, rtt)
		t.rtt += (rtt - t.rtt) / 4
	}
	if seq != t.acked+1 {
		t.streak = 0
	}
	if seq-t.acked > lossyProbes && t.failed.IsZero() {
		t.lossy = now
	}
	t.acked = seq
	t.confirmed = false
	t.proven = t.sentAt[seq%window]
	t.streak++
	t.checking = t.checking && !after(seq, t.checkAfter)

	needed := recoveryReplies
	if t.cleared {
		needed = 1
	} else if t.failed.Sub(t.recovered) < flapTime {
		needed *= 2
	}
	if t.failed.IsZero() || t.streak < needed {
		return false
	}
	t.failed = time.Time{}
	if !t.failedFirst {
		t.recovered = now
	}
	return true
}

func after(a, b uint32) bool { return int32(a-b) > 0 }

// verdict returns the finding on the node. It is zero if all is well.
func (t *target) verdict() Verdict {
	switch {
	case t.confirmed:
		return Verdict{State: identity.ProbeUnreachable, Since: t.failed}
	case !t.failed.IsZero():
		return Verdict{State: identity.ProbePending, Since: t.failed}
	case t.accused && after(t.acked, t.accusedAt):
		return Verdict{State: identity.ProbeReachable}
	}
	return Verdict{}
}
