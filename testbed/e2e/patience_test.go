package e2e

import (
	"context"
	"time"

	"causeway/internal/wait"
	"causeway/testbed/internal/host"
)

// patience paces who asks again and again for what cannot be watched. Asking
// takes processors from what is waited for, a tenth of a second for each kubectl,
// so the longer the wait has been, the longer the pause.
type patience struct{ since time.Time }

func newPatience() patience { return patience{time.Now()} }

// next is how long to pause now. It makes a wait longer by a quarter at most.
func (p patience) next() time.Duration {
	return min(max(time.Since(p.since)/4, 2*host.PollInterval), time.Second)
}

func (p patience) pause(ctx context.Context) error { return wait.SleepErr(ctx, p.next()) }
