package agent

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"causeway/internal/dev/testenv/bubble"
)

// events records the calls of fake parts.
type events struct {
	mu   sync.Mutex
	list []string
}

func (e *events) add(event string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.list = append(e.list, event)
}

func (e *events) want(t *testing.T, want ...string) {
	t.Helper()
	e.mu.Lock()
	defer e.mu.Unlock()
	if !slices.Equal(e.list, want) {
		t.Errorf("events:\n got %s\nwant %s", strings.Join(e.list, ", "), strings.Join(want, ", "))
	}
}

// task returns a task that runs until it is canceled.
func (e *events) task(name string) task {
	return func(ctx context.Context) error {
		e.add("run " + name)
		<-ctx.Done()
		e.add("stop " + name)
		return ctx.Err()
	}
}

type fakePart struct {
	events   *events
	name     string
	start    func(context.Context, *runner) error
	closeErr error
}

func (p fakePart) Start(ctx context.Context, r *runner) error {
	synctest.Wait() // let running tasks record their events first
	p.events.add("start " + p.name)
	if p.start == nil {
		return nil
	}
	return p.start(ctx, r)
}

func (p fakePart) Close() error {
	p.events.add("close " + p.name)
	return p.closeErr
}

func runList(ctx context.Context, parts []part) error {
	return runParts(ctx, func(r *runner) {
		for _, p := range parts {
			start(r, p)
		}
	})
}

func startWith(t task) func(context.Context, *runner) error {
	return func(_ context.Context, r *runner) error {
		r.Go(t)
		return nil
	}
}

func startNowWith(t task) func(context.Context, *runner) error {
	return func(_ context.Context, r *runner) error {
		r.GoNow(t)
		return nil
	}
}

func TestPartsStartInOrderAndCloseInReverse(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		e := new(events)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		running := make(chan struct{})
		go func() {
			done <- runList(ctx, []part{
				fakePart{events: e, name: "a", start: startWith(func(ctx context.Context) error {
					e.add("run a")
					close(running)
					<-ctx.Done()
					synctest.Wait() // Close must wait for a task that is slow to stop
					e.add("stop a")
					return nil
				})},
				// A task that returns nil does not stop the others.
				fakePart{events: e, name: "b", start: startWith(func(context.Context) error { return nil })},
				fakePart{events: e, name: "c"},
			})
		}()
		<-running
		synctest.Wait()
		e.want(t, "start a", "start b", "start c", "run a")
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
		e.want(t, "start a", "start b", "start c", "run a", "stop a", "close c", "close b", "close a")
	})
}

func TestFailedStartClosesTheStartedParts(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		e := new(events)
		failure := errors.New("port in use")
		closeFailure := errors.New("close failed")
		err := runList(t.Context(), []part{
			fakePart{events: e, name: "a", start: startNowWith(e.task("a")), closeErr: closeFailure},
			fakePart{events: e, name: "b", start: startWith(e.task("b"))},
			fakePart{events: e, name: "c", start: func(context.Context, *runner) error { return failure }},
			fakePart{events: e, name: "d"},
		})
		if !errors.Is(err, failure) || !errors.Is(err, closeFailure) || errors.Is(err, context.Canceled) {
			t.Errorf("got error %q, want those of Start and Close", err)
		}
		e.want(t, "start a", "run a", "start b", "start c", "stop a", "close b", "close a")
	})
}

// New credentials must restart an agent that is still waiting for etcd with the
// old ones.
func TestFailedTaskInterruptsStart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		e := new(events)
		restart := errors.New("new credentials")
		waiting := make(chan struct{})
		err := runList(t.Context(), []part{
			fakePart{events: e, name: "a", start: startNowWith(func(context.Context) error {
				<-waiting
				return restart
			})},
			fakePart{events: e, name: "b", start: func(ctx context.Context, _ *runner) error {
				close(waiting)
				<-ctx.Done()
				return ctx.Err()
			}},
		})
		if !errors.Is(err, restart) {
			t.Errorf("got error %q, want the task's", err)
		}
		e.want(t, "start a", "start b", "close a")
	})
}

func TestCloseErrorsAreJoinedWithTheTaskError(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		e := new(events)
		restart := errors.New("the underlay changed")
		first := errors.New("first")
		second := errors.New("second")
		err := runList(t.Context(), []part{
			fakePart{events: e, name: "a", start: startNowWith(e.task("a")), closeErr: second},
			fakePart{events: e, name: "b", start: startWith(func(context.Context) error { return restart })},
			fakePart{events: e, name: "c", closeErr: first},
		})
		for _, want := range []error{restart, first, second} {
			if !errors.Is(err, want) {
				t.Errorf("error %q lacks %q", err, want)
			}
		}
		e.want(t, "start a", "run a", "start b", "start c", "stop a", "close c", "close b", "close a")
	})
}

func TestNoTaskRunsWithoutARequiredCallback(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		e := new(events)
		var provided, forgotten callback[func()]
		err := runList(t.Context(), []part{
			fakePart{events: e, name: "a", start: func(_ context.Context, r *runner) error {
				r.require(&provided, &forgotten)
				r.Go(e.task("a"))
				return nil
			}},
			fakePart{events: e, name: "b", start: func(context.Context, *runner) error {
				provided.set(func() {})
				return nil
			}},
		})

		if err == nil {
			t.Error("the agent started without a callback")
		}
		e.want(t, "start a", "start b", "close b", "close a")
	})
}
