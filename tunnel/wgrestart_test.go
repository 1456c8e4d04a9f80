package tunnel

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"causeway/internal/dev/testenv"

	"golang.org/x/sys/unix"
)

// two returns two machines with a session.
func two(t *testing.T, kind string) (a, b *machine) {
	t.Helper()
	list := machines(t, kind, 2, families{})
	a, b = list[0], list[1]
	a.open()
	b.open()
	meet(t, a, b)
	a.awaitSession(b, 0, 0)
	b.awaitSession(a, 0, 0)
	return a, b
}

func TestAgentRestartLosesNothing(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := two(t, kind)
		before, err := a.wg.Status()
		must(t, err)
		s := newStream(t, a, b)
		s.next(100)
		for range 3 {
			for _, m := range []*machine{a, b} {
				m.close()
				s.next(100)
				m.open()
				s.next(100)
			}
		}
		if sent, lost, _ := s.end(patience); lost > 0 {
			t.Errorf("%d of %d packets were lost", lost, sent)
		}
		after, err := a.wg.Status()
		must(t, err)
		if !a.wg.Shaken(b.row.NodeName(), 0, 0) || len(after.Repairs) > 0 || after.Devices[0] != before.Devices[0] {
			t.Errorf("after it: %+v\nbefore: %+v", after, before)
		}
	})
}

func TestProcessKilled(t *testing.T) {
	if !slices.Contains(kinds(t), KindUserspace) {
		testenv.KernelLacks(t, "TUN devices")
	}
	a, b := two(t, KindUserspace)
	s := newStream(t, a, b)
	quickest := patience // The machine may be busy with other things: one of the kills shows what it takes.
	for _, m := range []*machine{a, b, a, b} {
		s.next(100)
		status, err := m.wg.Status()
		must(t, err)
		killed := time.Now()
		must(t, unix.Kill(status.Devices[0].PID, unix.SIGKILL))
		awaitStatus(t, m, "a new process", func(now WireGuardStatus) bool {
			return now.Devices[0].PID != 0 && now.Devices[0].PID != status.Devices[0].PID && now.Devices[0].Index != status.Devices[0].Index && now.Devices[0].Index != 0
		})
		s.next(1)
		quickest = min(quickest, time.Since(killed))
		s.next(100)
	}
	_, _, gap := s.end(time.Second)
	t.Logf("packets arrive again after %s, the longest gap was %s", quickest, gap)
	if quickest > 5*time.Second { // after which WireGuard alone asks again
		t.Errorf("after each kill nothing arrived for %s or longer", quickest)
	}
	status, err := a.wg.Status()
	must(t, err)
	if status.Repairs["device"] != 2 {
		t.Errorf("repairs of %v, want 2 devices", status.Repairs)
	}
}

// awaitStatus waits until a machine's status is as it should be.
func awaitStatus(t *testing.T, m *machine, what string, right func(WireGuardStatus) bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(5 * time.Millisecond) {
		status, err := m.wg.Status()
		if err == nil && right(status) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("no %s within %s: %+v, %v", what, patience, status, err)
		}
	}
}

// TestNodeComesBack lets a node lose its device while no agent runs, so that the other one has a session with nobody.
func TestNodeComesBack(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := two(t, kind)
		for _, m := range []*machine{a, b} { // whichever has the smaller key
			other := b
			if m == b {
				other = a
			}
			m.awaitSaved(hasPeers)
			m.close()
			m.removeDevice(0)
			start := time.Now()
			m.open()
			awaitPacket(t, other, m, 0, 0)
			// WireGuard alone takes a session for dead when nothing has come for 15 s.
			if took := time.Since(start); took > 12*time.Second {
				t.Errorf("%s is reachable %s after its agent's start", m.row.Node, took)
			}
			awaitPacket(t, m, other, 0, 0)
		}
	})
}

// TestBothComeBack lets both ask at once.
func TestBothComeBack(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := two(t, kind)
		quickest := patience
		for range 3 {
			for _, m := range []*machine{a, b} {
				m.awaitSaved(hasPeers)
				m.close()
				m.removeDevice(0)
			}
			start := time.Now()
			a.open()
			b.open()
			a.awaitSession(b, 0, 0)
			b.awaitSession(a, 0, 0)
			t.Logf("sessions after %s", time.Since(start))
			quickest = min(quickest, time.Since(start))
			awaitPacket(t, a, b, 0, 0)
		}
		// WireGuard alone asks again after 5 s, and both may ask at once again.
		if quickest > 5*time.Second {
			t.Errorf("there was never a session before %s", quickest)
		}
	})
}

// A node is out of service while its agent starts, and a disk may be slow.
func TestStartLeavesUnchangedSlotsAlone(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, _ := two(t, kind)
		a.close()
		path := filepath.Join(a.cfg.StateDir, slotsName)
		before, err := os.Stat(path)
		must(t, err)
		a.open()
		after, err := os.Stat(path)
		must(t, err)
		if !os.SameFile(before, after) {
			t.Errorf("%s is written again with what it had", slotsName)
		}
	})
}
