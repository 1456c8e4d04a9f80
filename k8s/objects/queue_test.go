package objects

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb/routing"
)

// recorder is a running queue of one write per second.
type recorder struct {
	*queue
	mu       sync.Mutex
	attempts []string
	failing  bool
}

func startQueue(t *testing.T, barrier <-chan struct{}) *recorder {
	r := &recorder{queue: newQueue(1, 1, 1, slog.New(slog.DiscardHandler))}
	go r.run(t.Context(), func(context.Context) error {
		if barrier != nil {
			<-barrier
		}
		return nil
	})
	return r
}

func (r *recorder) write(name string, version int) {
	r.put(routing.ID{Name: name}, func(context.Context) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.attempts = append(r.attempts, fmt.Sprint(name, version))
		if r.failing && name == "a" {
			return errors.New("unavailable")
		}
		return nil
	})
	synctest.Wait()
}

// after returns the attempts of the next d of fake time.
func (r *recorder) after(d time.Duration, failing bool) []string {
	r.mu.Lock()
	r.failing = failing
	r.mu.Unlock()
	time.Sleep(d)
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	attempts := r.attempts
	r.attempts = nil
	return attempts
}

func TestQueueCoalescesAndLimits(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startQueue(t, nil)
		for version := range 100 {
			r.write("a", version)
			r.write("b", version)
		}
		if got := r.after(time.Second, false); !slices.Equal(got, []string{"a0", "b99"}) {
			t.Errorf("the first second has the writes %q", got)
		}
		if got := r.after(time.Hour, false); !slices.Equal(got, []string{"a99"}) {
			t.Errorf("the remaining writes are %q", got)
		}
	})
}

func TestQueueRetriesTheLatest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startQueue(t, nil)
		r.after(0, true)
		r.write("a", 1)
		r.write("b", 1)
		if got := r.after(5*time.Minute, true); !slices.Contains(got, "b1") || len(got) < 10 || len(got) > 20 {
			t.Errorf("while a fails, the attempts are %q", got)
		}
		r.write("a", 2)
		r.after(time.Minute, true)
		if got := r.after(time.Hour, false); !slices.Equal(got, []string{"a2"}) {
			t.Errorf("after recovery, the attempts are %q", got)
		}
	})
}

func TestQueueWaitsForTheBarrier(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		stored := make(chan struct{})
		r := startQueue(t, stored)
		r.write("a", 1)
		early := r.after(time.Hour, false)
		close(stored)
		if late := r.after(time.Second, false); len(early) != 0 || len(late) != 1 {
			t.Errorf("wrote %q before the rows were stored, and %q afterwards", early, late)
		}
	})
}
