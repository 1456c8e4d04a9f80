package wireguard

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/internal/tunneltest"
)

// connectedPair returns two machines with a session.
func connectedPair(t *testing.T, kind string) (a, b *machine) {
	t.Helper()
	list := machines(t, kind, 2, families{})
	a = list[0]
	b = list[1]
	a.open()
	b.open()
	connectAll(t, a, b)
	a.awaitSession(b, 0, 0)
	b.awaitSession(a, 0, 0)
	return a, b
}

func TestAgentRestartLosesNothing(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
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
		if sent, lost, _ := s.end(tunneltest.Timeout); lost > 0 {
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
	a, b := connectedPair(t, KindUserspace)
	s := newStream(t, a, b)
	fastest := tunneltest.Timeout // Use the fastest recovery, because the machine may be busy.
	for _, m := range []*machine{a, b, a, b} {
		s.next(100)
		status, err := m.wg.Status()
		must(t, err)
		killed := time.Now()
		must(t, unix.Kill(status.Devices[0].PID, unix.SIGKILL))
		awaitStatus(t, m, "a new process", func(now Status) bool {
			return now.Devices[0].PID != 0 && now.Devices[0].PID != status.Devices[0].PID &&
				now.Devices[0].Index != status.Devices[0].Index && now.Devices[0].Index != 0
		})
		s.next(1)
		fastest = min(fastest, time.Since(killed))
		s.next(100)
	}
	_, _, gap := s.end(time.Second)
	t.Logf("packets arrive again after %s, the longest gap was %s", fastest, gap)
	if fastest > 5*time.Second { // WireGuard's own retry interval
		t.Errorf("after each kill nothing arrived for %s or longer", fastest)
	}
	status, err := a.wg.Status()
	must(t, err)
	if status.Repairs["device"] != 2 {
		t.Errorf("repairs of %v, want 2 devices", status.Repairs)
	}
}

// awaitStatus waits until a machine's status satisfies a condition.
func awaitStatus(t *testing.T, m *machine, what string, right func(Status) bool) {
	t.Helper()
	for deadline := time.Now().Add(tunneltest.Timeout); ; time.Sleep(5 * time.Millisecond) {
		status, err := m.wg.Status()
		if err == nil && right(status) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("no %s within %s: %+v, %v", what, tunneltest.Timeout, status, err)
		}
	}
}

// A node loses its device while no agent runs, which leaves the other node with
// a stale session.
func TestNodeComesBack(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		for _, m := range []*machine{a, b} { // Either may have the smaller key.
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
			// WireGuard itself notices a dead session only after 15 s without a
			// packet.
			if took := time.Since(start); took > 12*time.Second {
				t.Errorf("%s is reachable %s after its agent's start", m.row.Node, took)
			}
			awaitPacket(t, m, other, 0, 0)
		}
	})
}

// TestBothComeBack makes both nodes initiate at once.
func TestBothComeBack(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		fastest := tunneltest.Timeout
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
			fastest = min(fastest, time.Since(start))
			awaitPacket(t, a, b, 0, 0)
		}
		// WireGuard itself retries after 5 s, and the retries may cross again.
		if fastest > 5*time.Second {
			t.Errorf("there was never a session before %s", fastest)
		}
	})
}

// A node is out of service while its agent starts, and a disk may be slow.
func TestStartLeavesUnchangedSlotsAlone(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, _ := connectedPair(t, kind)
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
