package wireguard

import (
	"os"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/tunnel/internal/tunneltest"
)

func TestRotationLosesNothing(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		s := newStream(t, b, a)
		old := uint8(0)
		for range 3 {
			s.next(50)
			key, err := a.wg.Begin(t.Context())
			must(t, err)
			if keys := a.wg.Keys(); len(keys) != 2 || keys[0].Slot != old || keys[1] != key || key.Slot == old {
				t.Fatalf("keys are %v, the new one is %v", keys, key)
			}
			if _, err := a.wg.Begin(t.Context()); err == nil {
				t.Error("a third key was begun")
			}
			a.row.Keys = a.wg.Keys()
			must(t, b.wg.Update(t.Context(), a.row))
			b.awaitSession(a, 0, key.Slot)
			a.awaitSession(b, key.Slot, 0)
			s.use(0, key.Slot)
			s.next(50)
			a.close() // during the rotation
			a.open()
			if keys := a.wg.Keys(); len(keys) != 2 || keys[0].Slot != old {
				t.Errorf("after a restart the keys are %v", keys)
			}
			if err := a.wg.End(t.Context(), old); err == nil {
				t.Error("the preferred key was ended")
			}
			before, err := a.wg.Received(key.Slot)
			must(t, err)
			s.next(50)
			if after, err := a.wg.Received(key.Slot); err != nil || after == before {
				t.Errorf("the key in use looks idle at %d bytes: %v", after, err)
			}
			must(t, a.wg.Prefer(key.Slot))
			a.awaitQuiet(old)
			must(t, a.wg.End(t.Context(), old))
			if keys := a.wg.Keys(); len(keys) != 1 || keys[0] != key {
				t.Errorf("keys are %v, want %v", keys, key)
			}
			if _, err := os.Stat(keyFile(a.cfg.StateDir, old)); err == nil {
				t.Error("the old private key is still there")
			}
			a.row.Keys = a.wg.Keys()
			must(t, b.wg.Update(t.Context(), a.row))
			old = key.Slot
		}
		s.next(50)
		if sent, lost, gap := s.end(tunneltest.Timeout); lost > 0 {
			t.Errorf("%d of %d packets were lost, the longest pause took %s", lost, sent, gap)
		}
		if status, err := b.wg.Status(); err != nil || len(status.Peers) != 1 {
			t.Errorf("b's peers are %+v, %v", status.Peers, err)
		}
	})
}

// awaitQuiet waits until a slot receives no more traffic.
func (m *machine) awaitQuiet(slot uint8) {
	m.t.Helper()
	for deadline := time.Now().Add(tunneltest.Timeout); ; {
		before, err := m.wg.Received(slot)
		must(m.t, err)
		time.Sleep(20 * time.Millisecond)
		after, err := m.wg.Received(slot)
		must(m.t, err)
		if before == after {
			return
		}
		if time.Now().After(deadline) {
			m.t.Fatalf("slot %d is still in use", slot)
		}
	}
}

func TestBeginFails(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		m := machines(t, kind, 1, families{})[0]
		m.open()
		conn := m.occupy(m.cfg.Ports[1])
		keys := m.wg.Keys()
		if _, err := m.wg.Begin(t.Context()); err == nil || !strings.Contains(err.Error(), "51872") {
			t.Errorf("with a port that is taken: %v", err)
		}
		if now := m.wg.Keys(); len(now) != 1 || now[0] != keys[0] {
			t.Errorf("keys are %v, want %v", now, keys)
		}
		if _, err := os.Stat(keyFile(m.cfg.StateDir, 1)); err == nil {
			t.Error("a private key was left behind")
		}
		conn.Close()
		if _, err := m.wg.Begin(t.Context()); err != nil {
			t.Errorf("with the port free: %v", err)
		}
		must(t, m.wg.Prefer(1))
		if got := m.wg.Keys(); len(got) != 2 || got[0].Slot != 1 || got[1] != keys[0] {
			t.Errorf("keys are %v", got)
		}
		if err := m.wg.Prefer(identity.TunnelSlots); err == nil {
			t.Error("a slot that does not exist is preferred")
		}
	})
}
