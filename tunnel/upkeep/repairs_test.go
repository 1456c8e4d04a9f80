package upkeep

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"causeway/tunnel/internal/tunneltest"
)

// An object that keeps being removed is restored with backoff, and reported
// until it has been stable for a while.
func TestFight(t *testing.T) {
	now := time.Unix(0, 0)
	r := NewRepairs(slog.New(slog.NewTextHandler(tunneltest.Log{T: t}, nil)))
	r.now = func() time.Time { return now }
	last := now
	longest := time.Duration(0)
	times := 0
	for now.Unix() < 600 { // removed again immediately each time
		r.Begin()
		r.Do("route", "the route to 10.1.2.0/24", func() error {
			last, longest, times = now, max(longest, now.Sub(last)), times+1
			return nil
		})
		r.Finish()
		problems := r.Problems().Messages()
		if named := len(problems) == 1 && strings.Contains(problems[0],
			"the route to 10.1.2.0/24 is repeatedly removed or changed"); named != (times >= contestedThreshold) {
			t.Fatalf("after %d times the problems are %q", times, problems)
		}
		now = now.Add(50 * time.Millisecond)
	}
	if longest != maxRepairBackoff || times > 40 {
		t.Errorf("put back %d times in 10 minutes, with %s between at most", times, longest)
	}
	now = now.Add(maxRepairBackoff + contestedWindow + time.Second)
	r.Begin()
	r.Finish()
	if problems := r.Problems(); len(problems) > 0 {
		t.Errorf("it was left alone, and the problems are %q", problems)
	}
	// A failed repair is retried, and reported while the object is missing.
	r.Begin()
	r.Do("route", "a route", func() error { return errors.New("no such link") })
	r.Finish()
	if problems := r.Problems().Messages(); len(problems) != 1 || !strings.Contains(problems[0], "no such link") {
		t.Errorf("the problems are %q", problems)
	}
	r.Begin()
	r.Finish()
	if problems := r.Problems(); len(problems) > 0 {
		t.Errorf("it is there, and the problems are %q", problems)
	}
}
