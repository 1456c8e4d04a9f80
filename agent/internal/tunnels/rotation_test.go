package tunnels

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/observe/api"
)

// testAgent is one run of an agent's key handling: the tunnel table, its
// reconciler and the rotator. WireGuard outlives it.
type testAgent struct {
	t         *testing.T
	tables    *table.Tables
	enc       *Encryption
	published [][]uint8 // the key slots of each publication
	noStore   atomic.Bool
	stop      func()
}

// startAgent starts an agent that knows the given nodes, and waits until it is
// idle.
func startAgent(t *testing.T, wg *fakeWireGuard, every time.Duration, nodes ...identity.Node) *testAgent {
	l := &testAgent{t: t, tables: tabletest.New(t)}
	l.enc = newTestEncryption(l.tables, wg)
	l.enc.cfg.Every = every
	l.enc.cfg.Publish = func(_ context.Context, keys []identity.TunnelKey) {
		l.published = append(l.published, slotsOf(keys))
	}
	l.enc.cfg.Published = func() bool { return !l.noStore.Load() }
	l.enc.Open(t.Context())
	r := reconcile.New("tunnels", l.tables, l.tables.Tunnels, l.enc, func(identity.ClusterID) bool { return true },
		slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 3)
	for _, task := range []func(context.Context) error{New(l.tables, l.enc).Run, r.Run, l.enc.Run} {
		go func() { done <- task(ctx) }()
	}
	l.stop = func() {
		cancel()
		for range cap(done) {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	}
	tabletest.Put(t, l.tables, l.tables.Nodes, nodes...)
	synctest.Wait()
	return l
}

func (l *testAgent) rotate() (identity.TunnelKey, bool) {
	l.t.Helper()
	key, joined, err := l.enc.Rotate(l.t.Context())
	if err != nil {
		l.t.Fatal(err)
	}
	synctest.Wait()
	return key, joined
}

func (l *testAgent) status() (*api.Rotation, []string) {
	_, rotator, _ := l.enc.current()
	rotation, _, problems := rotator.status()
	return rotation, problems.Messages()
}

// uses returns the local slot with which packets to a node are sent.
func (l *testAgent) uses(node identity.NodeName) uint8 {
	row := tunnelRow(l.tables.DB.ReadTxn(), l.tables, node.String())
	return uint8(slices.Index([]string{"10.1.1.2", "10.1.1.3"}, row.Local.String()))
}

// advance advances the fake clock.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

var (
	west1, west2 = identity.NodeName{Cluster: "west", Node: "node1"}, identity.NodeName{Cluster: "west", Node: "node2"}
	oldPair      = slotPair{0, 0}
	newPair      = slotPair{1, 0}
)

func TestAKeyChangesWithoutLoss(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		wg := newFakeWireGuard(0)
		wg.setSessions(west1, true, oldPair)
		wg.setSessions(west2, true, oldPair)
		l := startAgent(t, wg, 0, tunnelNode("west", 1, 0), tunnelNode("west", 2, 0))
		defer l.stop()
		key, joined := l.rotate()
		if key.Slot != 1 || joined || !slices.Equal(l.published[len(l.published)-1], []uint8{0, 1}) {
			t.Fatalf("the new key is %+v (joined %v), published were %v", key, joined, l.published)
		}
		if again, joined := l.rotate(); again != key || !joined || len(wg.done()) != 1 {
			t.Errorf("a second change did not join the first: %v %v %v", again, joined, wg.done())
		}
		wg.setSessions(west1, true, newPair)
		advance(10 * time.Second)
		if l.uses(west1) != 1 || l.uses(west2) != 0 {
			t.Errorf("of the two only the one with a session may have moved: %d %d", l.uses(west1), l.uses(west2))
		}
		rotation, _ := l.status()
		if rotation == nil || rotation.Step != stepMoving || len(rotation.Waiting) != 1 ||
			rotation.Waiting[0].Node != "node2" ||
			time.Since(rotation.Waiting[0].Since) < 10*time.Second || !slices.Equal(wg.done(), []string{"begin"}) {
			t.Fatalf("it does not wait for west/node2 alone: %+v, done %v", rotation, wg.done())
		}
		wg.setSessions(west2, true, newPair)
		advance(time.Second)
		if l.uses(west2) != 1 || !slices.Equal(l.published[len(l.published)-1], []uint8{1, 0}) {
			t.Fatalf("all have a session by the new key, and published were %v", l.published)
		}
		for range 10 { // some nodes still send with the old key
			wg.receive(0, 100)
			advance(time.Second)
		}
		if !slices.Equal(wg.done(), []string{"begin", "prefer"}) {
			t.Fatalf("the old key ended while packets came in by it: %v", wg.done())
		}
		advance(oldKeyIdleTime + 2*rotationPollInterval)
		if !slices.Equal(wg.done(), []string{"begin", "prefer", "end"}) ||
			!slices.Equal(l.published[len(l.published)-1], []uint8{1}) {
			t.Fatalf("done %v, published were %v", wg.done(), l.published)
		}
		if rotation, problems := l.status(); rotation != nil || len(problems) != 0 {
			t.Errorf("after it: %+v %v", rotation, problems)
		}
	})
}

// TestAKeyChangesOverRestarts restarts the agent at every step of a rotation.
func TestAKeyChangesOverRestarts(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		wg := newFakeWireGuard(0)
		wg.setSessions(west1, true, oldPair)
		nodes := []identity.Node{tunnelNode("west", 1, 0)}
		l := startAgent(t, wg, 0, nodes...)
		restart := func(step string, slot uint8, done ...string) {
			t.Helper()
			advance(time.Second)
			l.stop()
			l = startAgent(t, wg, 0, nodes...)
			advance(time.Second)
			if l.uses(west1) != slot || !slices.Equal(wg.done(), done) {
				t.Errorf("%s: sent from slot %d, done %v", step, l.uses(west1), wg.done())
			}
		}
		advance(time.Hour) // so that the keys' ages differ
		key, _ := l.rotate()
		restart("begun", 0, "begin")
		if again, joined := l.rotate(); !joined || again != key {
			t.Errorf("after a restart the change was not joined: %v", again)
		}
		wg.setSessions(west1, true, newPair)
		restart("moved", 1, "begin", "prefer")
		wg.receive(0, 1)
		restart("preferred", 1, "begin", "prefer")
		advance(oldKeyIdleTime + 2*rotationPollInterval)
		restart("ended", 1, "begin", "prefer", "end")
		if keys := wg.Keys(); len(keys) != 1 || keys[0] != key {
			t.Errorf("the keys are %v, want %v", keys, key)
		}
		// The next rotation goes back to the other slot.
		wg.setSessions(west1, true, oldPair)
		if key, joined := l.rotate(); key.Slot != 0 || joined {
			t.Errorf("the next key is %v", key)
		}
		advance(oldKeyIdleTime + 3*time.Second)
		if l.uses(west1) != 0 || len(wg.Keys()) != 1 {
			t.Errorf("the next change did not end: slot %d, keys %v", l.uses(west1), wg.Keys())
		}
		l.stop()
	})
}

// The agent dies after each call that changes keys, before it has published the
// change.
func TestAKeyChangesThoughNobodyWasTold(t *testing.T) {
	for _, calls := range [][]string{{"begin"}, {"begin", "prefer"}, {"begin", "prefer", "end"}} {
		bubble.Test(t, func(t *testing.T) {
			wg := newFakeWireGuard(0)
			wg.setSessions(west1, true, oldPair, newPair)
			time.Sleep(time.Hour)
			for _, call := range calls {
				var err error
				switch call {
				case "begin":
					_, err = wg.Begin(t.Context())
				case "prefer":
					err = wg.Prefer(1)
				case "end":
					err = wg.End(t.Context(), 0)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			l := startAgent(t, wg, 0, tunnelNode("west", 1, 0))
			defer l.stop()
			advance(oldKeyIdleTime + 3*time.Second)
			if keys := wg.Keys(); len(keys) != 1 || keys[0].Slot != 1 || l.uses(west1) != 1 {
				t.Errorf("after %v: keys %v, sent from slot %d", calls, keys, l.uses(west1))
			}
		})
	}
}

func TestWhoHoldsUpAChangeOfTheKey(t *testing.T) {
	live := func(state identity.LivenessState) identity.Liveness {
		return identity.Liveness{Cluster: "west", Node: "node1", State: state}
	}
	for _, tc := range []struct {
		name    string
		prepare func(*testAgent, *fakeWireGuard)
		done    string // calls after a minute
		waits   string
	}{
		{"a dead node, without any session", func(_ *testAgent, wg *fakeWireGuard) { wg.setSessions(west1, false, oldPair) }, "begin prefer end", ""},
		{"a dead node, as gossip says", func(l *testAgent, _ *fakeWireGuard) {
			tabletest.Put(t, l.tables, l.tables.Liveness, live(identity.NodeDead))
		}, "begin prefer end", ""},
		{"a live one that gets no session", func(*testAgent, *fakeWireGuard) {}, "begin", "no session with the new key"},
		{"a node whose agent is down", func(l *testAgent, wg *fakeWireGuard) {
			wg.setSessions(west1, true, newPair)
			tabletest.Put(t, l.tables, l.tables.Liveness, live(identity.NodeAgentDown))
		}, "begin prefer", "its agent is down"},
		{"etcd", func(l *testAgent, wg *fakeWireGuard) { wg.setSessions(west1, true, newPair); l.noStore.Store(true) }, "begin", "store"},
		{"a target that fails", func(_ *testAgent, wg *fakeWireGuard) {
			wg.setSessions(west1, true, newPair)
			wg.mu.Lock()
			wg.failUpdate = errors.New("no memory")
			wg.mu.Unlock()
		}, "begin", "no memory"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				wg := newFakeWireGuard(0)
				wg.setSessions(west1, true, oldPair)
				l := startAgent(t, wg, 0, tunnelNode("west", 1, 0))
				defer l.stop()
				l.rotate()
				tc.prepare(l, wg)
				advance(time.Minute)
				if got := strings.Join(wg.done(), " "); got != tc.done {
					t.Errorf("done is %q, want %q", got, tc.done)
				}
				rotation, problems := l.status()
				switch {
				case tc.waits == "" && rotation == nil:
				case tc.waits == "store" && rotation != nil && rotation.Store:
				case rotation != nil && len(rotation.Waiting) == 1 &&
					strings.Contains(rotation.Waiting[0].Why, tc.waits):
				default:
					t.Errorf("it says %+v", rotation)
				}
				if len(problems) != 0 {
					t.Errorf("after a minute that is a problem already: %v", problems)
				}
				advance(rotationStuckAfter)
				if _, problems := l.status(); (len(problems) != 0) != (tc.waits != "" && tc.waits != "store") {
					t.Errorf("after %s the problems are %v", rotationStuckAfter, problems)
				}
			})
		})
	}
}

func TestTheKeyChangesWhenItIsTime(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const every = 100 * time.Hour
		wg := newFakeWireGuard(0)
		wg.setSessions(west1, true, oldPair, newPair)
		l := startAgent(t, wg, every, tunnelNode("west", 1, 0))
		advance(every * 89 / 100)
		if done := wg.done(); len(done) != 0 {
			t.Errorf("changed after 0.89 of the time: %v", done)
		}
		l.stop() // a restart does not postpone the rotation
		l = startAgent(t, wg, every, tunnelNode("west", 1, 0))
		advance(every*22/100 + time.Minute)
		if done := wg.done(); len(done) != 3 {
			t.Errorf("after 1.11 of the time: %v", done)
		}
		l.stop()
	})
}

func TestAFailedChangeIsToldAndTriedAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		wg := newFakeWireGuard(0)
		wg.setSessions(west1, true, oldPair, newPair)
		l := startAgent(t, wg, 0, tunnelNode("west", 1, 0))
		defer l.stop()
		wg.failWith(errors.New("the disk is full"))
		if _, _, err := l.enc.Rotate(t.Context()); err == nil || !strings.Contains(err.Error(), "the disk is full") {
			t.Errorf("the error is %v", err)
		}
		wg.failWith(nil)
		l.rotate()
		wg.failWith(errors.New("the disk is full"))
		advance(time.Minute)
		if _, problems := l.status(); len(problems) != 1 || !strings.Contains(problems[0], "the disk is full") {
			t.Errorf("the problems are %v", problems)
		}
		wg.failWith(nil)
		advance(rotationRetry + oldKeyIdleTime + 2*time.Second)
		if keys := wg.Keys(); len(keys) != 1 || keys[0].Slot != 1 {
			t.Errorf("the keys are %v", keys)
		}
	})
}

func TestANodeThatDoesNotEncryptHasNoKeyToChange(t *testing.T) {
	e := newTestEncryption(tabletest.New(t), newFakeWireGuard(0))
	e.cfg.Mode = identity.EncryptOff
	if _, _, err := e.Rotate(t.Context()); !errors.Is(err, errOff) {
		t.Errorf("the error is %v", err)
	}
}
