package watch

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

func TestWatchEndsWithItsLastUser(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := newDemand(time.Minute)
		var watching atomic.Bool
		go func() {
			for d.serve(t.Context(), func(ctx context.Context) { watching.Store(true); <-ctx.Done() }) {
				watching.Store(false)
			}
		}()
		want := func(after time.Duration, want bool, what string) {
			t.Helper()
			time.Sleep(after)
			if watching.Load() != want {
				t.Errorf("%s: watching is %t", what, !want)
			}
		}
		want(time.Hour, false, "without a user")
		d.touch()
		want(time.Second, true, "during a try")
		want(time.Minute, false, "after a try")
		d.hold(true)
		want(time.Hour, true, "with a policy")
		d.hold(false)
		want(time.Second, true, "while a policy is replaced")
		want(time.Minute, false, "after the policy is deleted")
	})
}
