package links

import (
	"time"
)

const (
	// echoTimeout is the shortest timeout for a reply, and initialTimeout applies
	// until the RTT is known.
	echoTimeout    = time.Second
	initialTimeout = 2 * time.Second
	// maxTimeout is the longest. Late replies count until then.
	maxTimeout = 10 * time.Second
	// echoGrace is the shortest time for which replies to larger echoes may
	// arrive after the reply to the smallest of a burst, which is sent last.
	echoGrace = 30 * time.Millisecond
)

// rttEstimate is TCP's smoothed RTT and its variation (RFC 6298, section 2). The
// zero value has no sample.
type rttEstimate struct{ mean, variation time.Duration }

func (e *rttEstimate) add(sample time.Duration) {
	if e.mean == 0 {
		e.mean = sample
		e.variation = sample / 2
		return
	}
	e.variation += ((sample - e.mean).Abs() - e.variation) / 4
	e.mean += (sample - e.mean) / 8
}

// bound returns the time within which a reply is expected, or 0 if it is unknown.
func (e rttEstimate) bound() time.Duration {
	return min(e.mean+max(e.mean/4, 4*e.variation), maxTimeout/2)
}

// timing returns the timing of a burst whose timeout is at least floor.
func (e rttEstimate) timing(floor time.Duration) burstTiming {
	if e.mean == 0 {
		return burstTiming{overdue: floor / 4, timeout: floor}
	}
	// The timeout leaves the repetition time to return.
	return burstTiming{
		overdue: max(floor/4, e.bound()), timeout: max(floor, 2*e.bound()), jitter: e.mean/8 + 4*e.variation,
	}
}

// probeTiming returns the timing of a routine probe.
func (e rttEstimate) probeTiming() burstTiming {
	if e.mean == 0 {
		return e.timing(initialTimeout)
	}
	return e.timing(echoTimeout)
}

// burstTiming says how long a burst waits for replies.
type burstTiming struct {
	// overdue is when the smallest echo is repeated, and timeout when it is lost.
	overdue, timeout time.Duration
	// jitter is how much the RTT varies, or 0 if that is unknown.
	jitter time.Duration
}

// grace returns how long to wait for other replies after the smallest echo's.
func (t burstTiming) grace(rtt time.Duration) time.Duration {
	if t.jitter == 0 {
		return max(echoGrace, rtt/2)
	}
	return max(echoGrace, min(rtt/2, t.jitter))
}
