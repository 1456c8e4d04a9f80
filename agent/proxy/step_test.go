package proxy

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/clustermesh/table/tabletest"
)

// stepped is a supervisor that the test steps, so that it says what time it is.
// Its proxies are processes that never get ready.
type stepped struct {
	*Proxies
	t    *testing.T
	ctx  context.Context
	path *fakeProxyPath
}

func newStepped(t *testing.T) *stepped {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	s := &stepped{t: t, ctx: ctx, path: &fakeProxyPath{}}
	var err error
	s.Proxies, err = New(Config{Dir: t.TempDir(), Command: []string{"/proc/self/exe"}, env: []string{beProxy + "=" + neverReady}},
		s.path, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if s.next != nil {
			s.end(s.next)
		}
		cancel()
		s.watching.Wait()
		closeAll(s.listeners)
	})
	return s
}

// at steps at a time, and tells whether connections wait for a proxy then.
func (s *stepped) at(now time.Time, wanted bool) (waiting bool) {
	if s.next != nil { // Its silence goes by the machine's clock.
		s.next.mu.Lock()
		s.next.heard = time.Now().Add(time.Hour)
		s.next.mu.Unlock()
	}
	s.step(s.ctx, now, wanted)
	return s.path.address() != ""
}

// end kills a proxy, and waits until the supervisor can know.
func (s *stepped) end(proc *process) {
	s.t.Helper()
	if proc == nil {
		s.t.Fatal("no proxy was started")
	}
	if err := unix.Kill(proc.pid, unix.SIGKILL); err != nil {
		s.t.Fatal(err)
	}
	tabletest.Eventually(s.t, "the proxy ends", proc.hasExited)
}

// longAgo is a time at which no process has been running for long.
func longAgo() time.Time { return time.Now().Add(-24 * time.Hour) }

func TestConnectionsWaitTwoSecondsForAProxy(t *testing.T) {
	s, began := newStepped(t), longAgo()
	if !s.at(began, true) || !s.at(began.Add(2*time.Second), true) {
		t.Fatal("connections do not wait for the proxy that starts")
	}
	late := s.next
	// Until then the kernel does not show its command, by which it is known.
	tabletest.Eventually(t, "the proxy runs", func() bool { return s.isOurs(late.pid, late.number) })
	if s.at(began.Add(2*time.Second+proxyTick), true) {
		t.Error("connections wait for longer than 2 s")
	}
	tabletest.Eventually(t, "the late proxy ends, which has the listeners", late.hasExited)
}

// A proxy ends while no service needs it. The next one has its own 2 s.
func TestTimeWithoutNeedOfAProxyDoesNotCount(t *testing.T) {
	s, began := newStepped(t), longAgo()
	s.at(began, true)
	first := s.next
	first.mu.Lock()
	first.status.Synced, first.started = true, began
	first.mu.Unlock()
	s.at(began, true)
	if s.current != first {
		t.Fatal("the first proxy does not serve")
	}
	s.end(first)
	if s.at(began.Add(time.Minute), false) {
		t.Fatal("connections wait for a proxy that is not started")
	}

	again := began.Add(time.Hour)
	if !s.at(again, true) || !s.at(again.Add(time.Second), true) {
		t.Error("connections do not wait for the proxy that starts")
	}
}

func TestPausesGrowBetweenProxiesThatFail(t *testing.T) {
	s, now := newStepped(t), longAgo()
	s.at(now, true)
	var pauses []time.Duration
	for range 9 {
		s.end(s.next)
		failed := now
		for s.at(now, true); s.next == nil && now.Sub(failed) < time.Minute; s.at(now, true) {
			now = now.Add(proxyTick)
		}
		pauses = append(pauses, now.Sub(failed)/time.Millisecond)
		if started := s.next; s.at(now, true) && len(pauses) >= 3 || s.next != started {
			t.Fatalf("after %d failures connections wait still, or the next proxy has no time to start", len(pauses))
		}
	}
	if want := []time.Duration{100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000}; !slices.Equal(pauses, want) {
		t.Errorf("pauses of %d ms, want %d", pauses, want)
	}
}
