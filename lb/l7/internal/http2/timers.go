package http2

import (
	"time"

	"causeway/lb/l7/internal/balance"
)

// timers holds a stream's deadlines, which the sweeper enforces. A zero time
// means no deadline.
type timers struct {
	deadline     time.Time     // of the request as a whole
	tryDeadline  time.Time     // for this attempt's response headers
	retryAt      time.Duration // offset from the start at which a delayed retry is due, or 0
	lastProgress time.Time     // last time that buffered bytes were sent
}

// beginAttempt starts the timers of an attempt. r is nil without a router.
func (t *timers) beginAttempt(port *balance.Port, r *route) {
	try := port.Route().Options.TryTimeout
	if r != nil {
		try = r.timeouts.Try
		if r.timeouts.Attempt > 0 || r.timeouts.Idle > 0 {
			t.lastProgress = time.Now()
		}
		if r.timeouts.Attempt > 0 {
			r.attemptDeadline = t.lastProgress.Add(r.timeouts.Attempt)
		}
	}

	t.tryDeadline = time.Time{}
	if try > 0 {
		t.tryDeadline = time.Now().Add(try)
	}
}

// expired reports whether the request's deadline has passed.
func (t *timers) expired(now time.Time) bool { return !t.deadline.IsZero() && !now.Before(t.deadline) }

func shorter(a, b time.Duration) time.Duration {
	if a <= 0 || (b > 0 && b < a) {
		return b
	}
	return a
}
