package pathcheck

import "time"

// Activity is the datapath's record of the traffic with one node. The values
// are kernel timestamps, which are only compared with each other.
type Activity struct {
	// SentTCP is the last TCP segment that needs an acknowledgment, and
	// SentOther the last packet of another protocol.
	SentTCP, SentOther uint64
	// Replied is the last packet from the node that can be a reply.
	Replied uint64
}

// answered reports whether a reply has followed the last packet.
func (a Activity) answered() bool { return a.Replied >= max(a.SentTCP, a.SentOther) }

const (
	// inUseTime is how long after its last packet a node gets routine probes.
	inUseTime = 10 * time.Minute
	// Unanswered traffic is often harmless, as when a policy drops it or it is a
	// one-way UDP stream. So the pause between the checks that it triggers
	// doubles up to a limit, and starts over after twice that without one.
	firstPause      = time.Second
	longestTCPPause = 8 * time.Second
	longestPause    = 30 * time.Second
)

// traffic finds out from successive activity records that replies have stopped.
//
// A node is in use for 10 minutes after its last packet. Traffic other than TCP that regularly goes
// unanswered triggers a check only every 30 s. A node that uses 500 or more others reads the
// records less often, which adds up to 0.6 s to a failover.
type traffic struct {
	last Activity
	// used is when a packet was last sent, or zero if none ever was.
	used       time.Time
	tcp, other trigger
}

// trigger watches one class of packets.
type trigger struct {
	// waiting is when packets were first seen without a reply.
	waiting time.Time
	// covered is the timestamp of the last packet that has triggered a check.
	covered uint64
	fired   time.Time
	pause   time.Duration
}

// observe reports whether the node must be checked, because traffic has had no
// reply for timeout.
func (t *traffic) observe(a Activity, timeout time.Duration, now time.Time) bool {
	if a.SentTCP != t.last.SentTCP || a.SentOther != t.last.SentOther {
		t.used = now
	}
	if a.Replied != t.last.Replied {
		t.tcp.waiting = time.Time{}
		t.other.waiting = time.Time{}
	}
	t.last = a
	tcp := t.tcp.observe(a.SentTCP, a.Replied, timeout, longestTCPPause, now)
	other := t.other.observe(a.SentOther, a.Replied, timeout, longestPause, now)
	return tcp || other
}

func (t *traffic) inUse(now time.Time) bool { return !t.used.IsZero() && now.Sub(t.used) < inUseTime }

func (t *trigger) observe(sent, replied uint64, timeout, longest time.Duration, now time.Time) bool {
	if sent <= max(replied, t.covered) {
		return false
	}
	if t.waiting.IsZero() {
		t.waiting = now
	}
	sinceFired := now.Sub(t.fired)
	if now.Sub(t.waiting) < timeout || sinceFired < t.pause {
		return false
	}
	if sinceFired > 2*longest {
		t.pause = 0
	}
	t.pause = min(max(2*t.pause, firstPause), longest)
	t.waiting = time.Time{}
	t.covered = sent
	t.fired = now
	return true
}
