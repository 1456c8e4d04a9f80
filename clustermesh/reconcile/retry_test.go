package reconcile

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

// fakeTarget is a target with injectable failures.
type fakeTarget struct {
	mu   sync.Mutex
	fail error
	held map[netip.Prefix]identity.ClusterID
	// changed is signaled on every call.
	changed chan struct{}
}

func newFakeTarget() *fakeTarget {
	return &fakeTarget{held: map[netip.Prefix]identity.ClusterID{}, changed: make(chan struct{}, 10000)}
}

func (f *fakeTarget) set(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fail = err
}

func (f *fakeTarget) has(p string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, ok := f.held[netip.MustParsePrefix(p)]
	return ok
}

func (f *fakeTarget) do(change func()) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer func() { f.changed <- struct{}{} }()
	if f.fail != nil {
		return f.fail
	}
	change()
	return nil
}

func (f *fakeTarget) Update(_ context.Context, a identity.Address) error {
	return f.do(func() { f.held[a.Prefix] = a.ClusterID })
}

func (f *fakeTarget) Delete(_ context.Context, a identity.Address) error {
	return f.do(func() { delete(f.held, a.Prefix) })
}

func (f *fakeTarget) Prune(
	_ context.Context, desired iter.Seq[identity.Address], synced func(identity.ClusterID) bool,
) error {
	keep := map[netip.Prefix]bool{}
	for a := range desired {
		keep[a.Prefix] = true
	}
	return f.do(func() {
		for p, owner := range f.held {
			if !keep[p] && synced(owner) {
				delete(f.held, p)
			}
		}
	})
}

// until waits for a condition on the target's entries.
func (f *fakeTarget) until(t *testing.T, what string, condition func() bool) {
	t.Helper()
	deadline := time.After(tabletest.Timeout)
	for !condition() {
		select {
		case <-f.changed:
		case <-deadline:
			t.Fatalf("%s: not so after %s", what, tabletest.Timeout)
		}
	}
}

func testAddress(prefix string, cluster identity.ClusterID) identity.Address {
	return identity.Address{
		Cluster: map[identity.ClusterID]string{1: "east", 2: "west"}[cluster], ClusterID: cluster,
		Prefix: netip.MustParsePrefix(prefix),
	}
}

func TestReconcilerRetriesUntilTheTargetAgrees(t *testing.T) {
	tables := tabletest.New(t)
	target := newFakeTarget()
	target.set(errors.New("no memory left"))
	r := New("test", tables, tables.Addresses, target, func(identity.ClusterID) bool { return true },
		slog.New(slog.DiscardHandler))
	tabletest.Run(t, r.Run)
	a := testAddress("10.1.1.2/32", 1)
	tabletest.Put(t, tables, tables.Addresses, a)
	status := func(txn statedb.ReadTxn) table.Status {
		row, _, ok := tables.Addresses.Get(txn, tables.Addresses.ByKey(tables.Addresses.Key(a)))
		if !ok {
			return table.Status{}
		}
		return row.Status()
	}
	tabletest.Until(t, tables, tables.Addresses, "the row says why it is not in force", func(txn statedb.ReadTxn) bool {
		s := status(txn)
		return s.Kind == table.Failed && s.Error == "no memory left"
	})
	target.set(nil)
	tabletest.Until(t, tables, tables.Addresses, "the row says that it is in force", func(txn statedb.ReadTxn) bool {
		return status(txn).Kind == table.Done
	})

	target.set(errors.New("busy"))
	tabletest.Remove(t, tables, tables.Addresses, tables.Addresses.Key(a))
	target.until(t, "the deletion is tried", func() bool {
		return len(target.changed) > 0 || target.has("10.1.1.2/32")
	})
	target.set(nil)
	target.until(t, "the deletion is tried again", func() bool { return !target.has("10.1.1.2/32") })
}

func TestPruneSparesClustersThatHaveNotSynced(t *testing.T) {
	tables := tabletest.New(t)
	target := newFakeTarget()
	target.held[netip.MustParsePrefix("10.1.1.9/32")] = 1
	target.held[netip.MustParsePrefix("10.2.1.9/32")] = 2
	r := New("test", tables, tables.Addresses, target, func(id identity.ClusterID) bool { return id == 1 },
		slog.New(slog.DiscardHandler))
	tabletest.Put(t, tables, tables.Addresses, testAddress("10.1.1.2/32", 1))
	tabletest.Run(t, r.Run)
	r.Prune()
	target.until(t, "what is stale goes", func() bool {
		return !target.has("10.1.1.9/32") && target.has("10.1.1.2/32")
	})
	if !target.has("10.2.1.9/32") {
		t.Error("an entry of a cluster that was not heard yet was pruned")
	}
}
