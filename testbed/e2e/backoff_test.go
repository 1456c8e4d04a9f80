package e2e

import (
	"context"
	"time"

	"causeway/internal/wait"
	"causeway/testbed/internal/host"
)

// pollBackoff is the backoff for polling. Each kubectl call takes 0.1 s of CPU from
// the awaited work, so the pause grows with the wait.
type pollBackoff struct{ since time.Time }

func newPollBackoff() pollBackoff { return pollBackoff{time.Now()} }

// next is how long to pause now. It makes a wait longer by a quarter at most.
func (p pollBackoff) next() time.Duration {
	return min(max(time.Since(p.since)/4, 2*host.PollInterval), time.Second)
}

func (p pollBackoff) pause(ctx context.Context) error { return wait.SleepErr(ctx, p.next()) }
