package gossip

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func east(t *testing.T) *mesh {
	m := newMesh(t)
	for _, name := range []string{"east/n1", "east/n2", "east/n3"} {
		m.add(name)
	}
	m.start()
	return m
}

// haveRing waits until all running nodes have exactly these keys, in memory and
// in their key files.
func (m *mesh) haveRing(keys [][]byte) {
	m.Helper()
	m.eventually("the ring", func() string {
		for name, n := range m.nodes {
			file, err := keyFile(n.KeyFile).read()
			if r := n.Ring(); n.stop != nil &&
				(!equalKeys(r.Keys, keys) || err != nil || !equalKeys(file.Keys, keys) || file.At != r.At) {
				return fmt.Sprintf("%s has %v of %d, in the file %v of %d (%v), want %v",
					name, fingerprints(r.Keys), r.At, fingerprints(file.Keys), file.At, err, fingerprints(keys))
			}
		}
		return ""
	})
}

// A node without a key file generates a key and persists it.
func TestFirstKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), "gossip.keys")
	ring, err := keyFile(path).readOrCreate()
	if err != nil || ring.At != 0 || len(ring.Keys) != 1 {
		t.Fatalf("%d keys of %d, %v", len(ring.Keys), ring.At, err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	again, err := keyFile(path).readOrCreate()
	if err != nil || !equalKeys(again.Keys, ring.Keys) {
		t.Errorf("another one: %v", err)
	}
	if _, err := keyFile(filepath.Join(t.TempDir(), "no", "keys")).readOrCreate(); err == nil ||
		!strings.Contains(err.Error(), "gossip.keyFile") {
		t.Errorf("%v", err)
	}
}

// All nodes have the time of the last change, even after a restart. Only the
// node that made the change calls RingChanged.
func TestRing(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := east(t)
		n := m.nodes["east/n1"]
		if r := n.Ring(); r.At != 0 || !equalKeys(r.Keys, [][]byte{m.key}) {
			t.Errorf("at first: %d keys of %d", len(r.Keys), r.At)
		}
		next := NewKey()
		if err := n.AddKey(next); err != nil {
			t.Fatal(err)
		}
		m.haveRing([][]byte{m.key, next})
		at := n.Ring().At
		for name, other := range m.nodes {
			if other.Ring().At != at || at == 0 || (len(other.rings) == 1) != (name == "east/n1") {
				t.Errorf("%s: of %d, not %d; told of %d", name, other.Ring().At, at, len(other.rings))
			}
		}
		n.Ring().Keys[0][0]++ // modifies only a copy
		m.killAgent("east/n2")
		m.restart("east/n2")
		if r := m.nodes["east/n2"].Ring(); r.At != at {
			t.Errorf("after a restart: of %d, not %d", r.At, at)
		}
		if err := n.LearnRing(Ring{At: at, Keys: [][]byte{NewKey()}}); err != nil || len(n.Ring().Keys) != 2 {
			t.Errorf("an old ring was taken over: %v", err)
		}
		if err := n.LearnRing(Ring{At: at + 1}); err == nil || len(n.Ring().Keys) != 2 {
			t.Errorf("a ring without keys was taken over: %v", err)
		}
		if err := n.LearnRing(Ring{At: 1 << 63, Keys: [][]byte{next}}); err == nil {
			t.Error("a ring that could never be changed again was taken over")
		}
	})
}

// A node that was down during a key rotation rejoins the pool once it gets the
// keyring.
func TestLearnRing(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := east(t)
		away := m.nodes["east/n3"]
		away.end()
		m.waitState("east/n3", "agent-down", "east/n3")
		fresh := NewKey()
		n := m.nodes["east/n1"]
		if err := n.AdoptRing(t.Context(), [][]byte{fresh}); err != nil {
			t.Fatal(err)
		}
		m.restart("east/n3")
		time.Sleep(5 * time.Second)
		if len(m.nodes["east/n3"].Overview().Pools[0].Members) != 1 {
			t.Fatal("it is in the pool with an old key")
		}
		if err := away.LearnRing(n.Ring()); err != nil {
			t.Fatal(err)
		}
		m.haveRing([][]byte{fresh})
		m.waitState("east/n3", "alive")
		if len(away.rings) != 0 {
			t.Error("it said that it changed the ring itself")
		}
	})
}

func TestKeysDoNotTravelInGossip(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := east(t)
		n := m.nodes["east/n1"]
		away := m.nodes["east/n3"]
		away.withoutEtcd = true
		if err := n.AddKey(NewKey()); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		if err := n.AwaitRing(ctx, n.Ring().Keys); err == nil || !strings.Contains(err.Error(), "node east/n3") {
			t.Errorf("got %v, want an error that names the node", err)
		}
	})
}

func TestAllRemovedKeysStopDecrypting(t *testing.T) {
	g := newMesh(t).add("east/n1").Gossip
	keys := [][]byte{NewKey(), NewKey(), NewKey(), NewKey()}
	if err := errors.Join(g.LearnRing(Ring{1, keys}), g.LearnRing(Ring{2, keys[:1]})); err != nil {
		t.Fatal(err)
	}
	if got := g.keys.ring.GetKeys(); !equalKeys(got, keys[:1]) {
		t.Errorf("memberlist accepts %v", fingerprints(got))
	}
}

// A cluster switches to another mesh's keys quickly, and no node is suspected
// meanwhile.
func TestAdoptRing(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := east(t)
		n := m.nodes["east/n2"]
		theirs := [][]byte{NewKey(), NewKey()}
		began := time.Now()
		if err := n.AdoptRing(t.Context(), theirs); err != nil {
			t.Fatal(err)
		}
		took := time.Since(began)
		t.Logf("took %v", took)
		if took > 300*time.Millisecond {
			t.Errorf("it took %v", took)
		}
		m.haveRing(theirs)
		time.Sleep(5 * time.Second)
		m.checkNoFailures()
		if len(n.rings) != 3 || len(m.nodes["east/n1"].rings) != 0 || n.rings[2].At != n.Ring().At {
			t.Errorf("told of %d changes, the others of %d", len(n.rings), len(m.nodes["east/n1"].rings))
		}
		if err := n.AdoptRing(t.Context(), theirs); err != nil || len(n.rings) != 3 {
			t.Errorf("again: %v, told of %d changes", err, len(n.rings))
		}
		if err := n.AdoptRing(t.Context(), nil); err == nil {
			t.Error("no keys were taken over")
		}
	})
}

// A dead node delays a rotation only until its failure is detected.
func TestAdoptRingWithoutANode(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := east(t)
		m.killNode("east/n3")
		theirs := [][]byte{NewKey()}
		began := time.Now()
		if err := m.nodes["east/n1"].AdoptRing(t.Context(), theirs); err != nil {
			t.Fatal(err)
		}
		t.Logf("took %v", time.Since(began))
		m.haveRing(theirs)
	})
}

// The old keys stay in use, whichever step times out.
func TestAdoptRingFails(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := east(t)
		n := m.nodes["east/n1"]
		theirs := NewKey()
		// The timeout is shorter than one RTT.
		ctx, cancel := context.WithTimeout(t.Context(), delay)
		defer cancel()
		err := n.AdoptRing(ctx, [][]byte{theirs})
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "node east/n") ||
			!strings.Contains(err.Error(), "have the new keys") {
			t.Errorf("%v", err)
		}
		m.haveRing([][]byte{m.key})

		second, stop := context.WithCancel(t.Context())
		defer stop()
		n.onRing = func(r Ring) {
			if equalKeys(r.Keys, [][]byte{theirs, m.key}) {
				stop()
			}
		}
		err = n.AdoptRing(second, [][]byte{theirs})
		if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "encrypt with the new key") {
			t.Errorf("%v", err)
		}
		m.haveRing([][]byte{m.key, theirs})
		n.onRing = nil
		if err := n.AdoptRing(t.Context(), [][]byte{theirs}); err != nil {
			t.Fatal(err)
		}
		m.haveRing([][]byte{theirs})
		m.checkNoFailures()
		if slices.ContainsFunc(n.rings, func(r Ring) bool { return len(r.Keys) == 0 }) {
			t.Error("an empty ring was told of")
		}
	})
}
