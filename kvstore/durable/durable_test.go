package durable

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/kvstore/fake"
	"causeway/kvstore/standing"
)

const prefix = "set/"

type node struct {
	*Set
	t     *testing.T
	store *fake.Memory
}

func onEtcd(t *testing.T, test func(t *testing.T, etcd *fake.Memory)) {
	bubble.Test(t, func(t *testing.T) { test(t, fake.NewMemory()) })
}

func start(t *testing.T, etcd *fake.Memory, prepare ...func(*Set)) node {
	n := node{t: t, store: etcd.Client()}
	n.Set = New(Config{Prefix: prefix, Store: n.store, Log: slog.New(slog.DiscardHandler)})
	for _, f := range prepare {
		f(n.Set)
	}

	go n.Run(t.Context())
	t.Cleanup(func() { n.store.Close() })
	settle()
	return n
}

func settle() {
	time.Sleep(2 * retryDelay)
	synctest.Wait()
}

// set takes KEY=VALUE, or KEY to delete it.
func (n node) set(changes ...string) {
	n.t.Helper()
	values := map[string][]byte{}
	for _, change := range changes {
		key, value, put := strings.Cut(change, "=")
		values[key] = nil
		if put {
			values[key] = []byte(value)
		}
	}
	if err := n.Change(n.t.Context(), values); err != nil {
		n.t.Fatal(err)
	}
	settle()
}

func format(values map[string][]byte) string {
	var words []string
	for _, key := range slices.Sorted(maps.Keys(values)) {
		words = append(words, key+"="+string(values[key]))
	}
	return strings.Join(words, " ")
}

// expect compares the nodes, and the values in etcd.
func expect(t *testing.T, etcd *fake.Memory, want string, nodes ...node) {
	t.Helper()
	settle()
	entries, _ := etcd.List(t.Context(), prefix)
	values := map[string][]byte{}
	for _, e := range entries {
		if !(Layout{Prefix: prefix}).IsMetadata(e.Key) {
			values[strings.TrimPrefix(e.Key, prefix)] = e.Value
		}
	}
	if got := format(values); got != want {
		t.Errorf("etcd has %.200q, want %.200q", got, want)
	}

	for i, n := range nodes {
		if c, state := n.Current(); format(c.Values()) != want || state != standing.Current {
			t.Errorf("node %d is %s with %.200q, want %.200q", i, state, format(c.Values()), want)
		}
	}
}

func TestChangeThroughAStaleNodeLosesNothing(t *testing.T) {
	onEtcd(t, func(t *testing.T, etcd *fake.Memory) {
		current := start(t, etcd)
		stale := start(t, etcd)
		current.set("deleted=1", "edited=1", "same=1")
		stale.store.Disconnect()
		current.set("deleted", "edited=2", "missed=1", "same=2")
		current.store.Disconnect()

		etcd.Wipe()
		stale.store.Reconnect()
		stale.set("other=1", "same=1")
		current.store.Reconnect()
		expect(t, etcd, "edited=2 missed=1 other=1 same=1", current, stale)
	})
}

func TestRestoredEtcdRevertsNothing(t *testing.T) {
	onEtcd(t, func(t *testing.T, etcd *fake.Memory) {
		n := start(t, etcd)
		n.set("a=1", "b=1")
		snapshot := etcd.Snapshot()
		n.cfg.Now = func() time.Time { return time.Now().Add(-time.Hour) }
		n.set("a", "b=2")

		etcd.Restore(snapshot)
		expect(t, etcd, "b=2", n, start(t, etcd))
	})
}

// writeUnstamped writes the old format: the values, and then a mark with only a version.
func writeUnstamped(t *testing.T, etcd *fake.Memory, version int64, ops ...kvstore.Op) {
	t.Helper()
	ops = append(ops, put(markName, fmt.Sprintf(`{"version":%d}`, version)))
	if err := etcd.Txn(t.Context(), nil, ops); err != nil {
		t.Fatal(err)
	}
}

// whole returns a copy that has one version for all of its values.
func whole(values map[string][]byte, version int64) Copy {
	c := Copy{Entries: map[string]Entry{}, Floor: version}
	for key, value := range values {
		c.Entries[key] = Entry{Value: value, Version: version}
	}
	return c
}

func put(key, value string) kvstore.Op {
	return kvstore.Op{Kind: kvstore.OpPut, Key: prefix + key, Value: []byte(value)}
}

func TestUnstampedSetsOpen(t *testing.T) {
	onEtcd(t, func(t *testing.T, etcd *fake.Memory) {
		writeUnstamped(t, etcd, 5, put("a", "1"), put("b", "1"))
		missedADeletion := func(s *Set) { s.Restore(whole(map[string][]byte{"a": []byte("1"), "gone": []byte("1")}, 4)) }
		n := start(t, etcd, missedADeletion)
		expect(t, etcd, "a=1 b=1", n)

		n.set("c=1")
		writeUnstamped(t, etcd, time.Now().UnixMicro(), put("a", "2"), kvstore.Op{Kind: kvstore.OpDelete, Key: prefix + "c"})
		expect(t, etcd, "a=2 b=1", n, start(t, etcd, missedADeletion))

		n.store.Disconnect()
		etcd.Wipe()
		writeUnstamped(t, etcd, 5, put("a", "1"), put("b", "1"), put("c", "0"))
		n.store.Reconnect()
		expect(t, etcd, "a=2 b=1", n)

		writeUnstamped(t, etcd, 0, put("b", "unversioned"))
		expect(t, etcd, "a=2 b=unversioned", n)
	})
}

func TestLostCopyTrustsNoEmptyEtcd(t *testing.T) {
	onEtcd(t, func(t *testing.T, etcd *fake.Memory) {
		n := start(t, etcd, (*Set).Expect)
		if _, state := n.Current(); state != standing.Unknown || !n.BothCopiesLost() {
			t.Errorf("the state is %s", state)
		}

		start(t, etcd, func(s *Set) { s.Restore(whole(map[string][]byte{"a": []byte("1")}, 4)) })
		expect(t, etcd, "a=1", n)
	})
}

// wiping loses etcd's data after one transaction.
type wiping struct {
	*fake.Memory
	after int
}

func (w *wiping) Txn(ctx context.Context, conditions []kvstore.Condition, ops []kvstore.Op) error {
	w.after--
	if w.after == 0 {
		w.Wipe()
	}
	return w.Memory.Txn(ctx, conditions, ops)
}

// The floor declares missing keys deleted, so it must never reach etcd without them.
func TestLossDuringAWriteBackDeletesNothing(t *testing.T) {
	values := map[string][]byte{}
	for i := range 150 {
		values[fmt.Sprint(i)] = []byte("x")
	}

	for after := 1; after <= 4; after++ {
		onEtcd(t, func(t *testing.T, etcd *fake.Memory) {
			n := start(t, etcd, func(s *Set) {
				s.cfg.Store = &wiping{etcd, after}
				s.Restore(whole(values, 4))
			})
			expect(t, etcd, format(values), n)
		})
	}
}

func TestSetWithoutASecretWaitsForIt(t *testing.T) {
	onEtcd(t, func(t *testing.T, etcd *fake.Memory) {
		saved := Copy{Entries: map[string]Entry{"route": {Value: []byte("1"), Version: 9}, "secret": {Withheld: true, Version: 9}}}
		n := start(t, etcd, func(s *Set) { s.Restore(saved) })
		if _, err := etcd.Get(t.Context(), prefix+markName); err == nil {
			t.Error("a set without its secret has a mark")
		}

		// A snapshot in the old format has an older value, which must not come back.
		writeUnstamped(t, etcd, 5, put("secret", "old"))
		settle()
		if c, state := n.Current(); state != standing.Lost || format(c.Values()) != "route=1" {
			t.Errorf("the set is %s with %q", state, format(c.Values()))
		}

		n.set("secret=new")
		expect(t, etcd, "route=1 secret=new", n)
	})
}

// limited rejects requests as etcd does by default.
type limited struct{ *fake.Memory }

func (l limited) Txn(ctx context.Context, conditions []kvstore.Condition, ops []kvstore.Op) error {
	if w := (write{ops: ops}); w.size() > 1536<<10 {
		return errors.New("request is too large")
	}
	return l.Memory.Txn(ctx, conditions, ops)
}

func TestLargeValueWithADerivedCopy(t *testing.T) {
	onEtcd(t, func(t *testing.T, etcd *fake.Memory) {
		n := start(t, etcd, func(s *Set) {
			s.cfg.Store = limited{etcd}
			s.cfg.Derive = func(key string, value []byte) kvstore.Op {
				return kvstore.Op{Kind: kvstore.OpPut, Key: "shared/" + key, Value: value}
			}
		})
		large := "a=" + strings.Repeat("x", batch.MaxBytes)
		n.set(large)
		etcd.Wipe()

		expect(t, etcd, large, n)
		if shared, _ := etcd.Get(t.Context(), "shared/a"); len(shared.Value) != batch.MaxBytes {
			t.Errorf("the derived copy has %d bytes", len(shared.Value))
		}
	})
}
