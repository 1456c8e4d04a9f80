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

// stepped is a supervisor that the test steps with times of its choice. Its
// proxies never become ready.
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
	s.Proxies, err = New(Config{
		Dir: t.TempDir(), Command: []string{"/proc/self/exe"}, env: []string{envProxyVersion + "=" + neverReady},
	},
		s.path, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if s.next != nil {
			s.killAndWait(s.next)
		}
		cancel()
		s.watchers.Wait()
		closeAll(s.listeners)
	})
	return s
}

// at runs a step at a time, and reports whether connections then wait for a proxy.
func (s *stepped) at(now time.Time, wanted bool) (waiting bool) {
	if s.next != nil { // Unresponsiveness is measured on the real clock.
		s.next.mu.Lock()
		s.next.lastResponse = time.Now().Add(time.Hour)
		s.next.mu.Unlock()
	}
	s.step(s.ctx, now, wanted)
	return s.path.address() != ""
}

// killAndWait kills a proxy and waits until the supervisor can observe the exit.
func (s *stepped) killAndWait(proc *process) {
	s.t.Helper()
	if proc == nil {
		s.t.Fatal("no proxy was started")
	}
	if err := unix.Kill(proc.pid, unix.SIGKILL); err != nil {
		s.t.Fatal(err)
	}
	tabletest.Eventually(s.t, "the proxy ends", proc.hasExited)
}

func TestStalledAgentKillsNoProxy(t *testing.T) {
	s := newStepped(t)
	s.role.responseTimeout = time.Minute
	s.at(time.Now(), true)
	proc := s.next
	if err := unix.Kill(proc.pid, unix.SIGSTOP); err != nil { // No response renews its deadline.
		t.Fatal(err)
	}
	waitStopped(t, proc.pid)
	proc.mu.Lock()
	proc.lastResponse = time.Now().Add(-time.Hour)
	proc.mu.Unlock()
	s.excuse(time.Hour)
	s.checkProcesses(s.ctx, proc.started.Add(time.Hour))
	if s.next != proc {
		t.Errorf("the proxy was replaced: %s", s.lastFailure)
	}
}

// longAgo is a time at which no process has been running for long.
func longAgo() time.Time { return time.Now().Add(-24 * time.Hour) }

func TestConnectionsWaitTwoSecondsForAProxy(t *testing.T) {
	s := newStepped(t)
	began := longAgo()
	if !s.at(began, true) || !s.at(began.Add(2*time.Second), true) {
		t.Fatal("connections do not wait for the proxy that starts")
	}
	late := s.next
	if s.at(began.Add(2*time.Second+superviseInterval), true) {
		t.Error("connections wait for longer than 2 s")
	}
	tabletest.Eventually(t, "the late proxy ends, which has the listeners", late.hasExited)
}

// A proxy exits while no service needs it. The next one gets the full 2 s.
func TestTimeWithoutNeedOfAProxyDoesNotCount(t *testing.T) {
	s := newStepped(t)
	began := longAgo()
	s.at(began, true)
	first := s.next
	first.mu.Lock()
	first.status.Synced = true
	first.started = began
	first.mu.Unlock()
	s.at(began, true)
	if s.current != first {
		t.Fatal("the first proxy does not serve")
	}
	s.killAndWait(first)
	if s.at(began.Add(time.Minute), false) {
		t.Fatal("connections wait for a proxy that is not started")
	}

	again := began.Add(time.Hour)
	if !s.at(again, true) || !s.at(again.Add(time.Second), true) {
		t.Error("connections do not wait for the proxy that starts")
	}
}

func TestPausesGrowBetweenProxiesThatFail(t *testing.T) {
	s := newStepped(t)
	now := longAgo()
	s.at(now, true)
	var pauses []time.Duration
	for range 9 {
		s.killAndWait(s.next)
		failed := now
		for s.at(now, true); s.next == nil && now.Sub(failed) < time.Minute; s.at(now, true) {
			now = now.Add(superviseInterval)
		}
		pauses = append(pauses, now.Sub(failed)/time.Millisecond)
		if started := s.next; (s.at(now, true) && len(pauses) >= 3) || s.next != started {
			t.Fatalf("after %d failures connections wait still, or the next proxy has no time to start", len(pauses))
		}
	}
	if want := []time.Duration{100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000}; !slices.Equal(pauses, want) {
		t.Errorf("pauses of %d ms, want %d", pauses, want)
	}
}
