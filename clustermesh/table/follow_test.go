package table

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

func newTestTables(t *testing.T) *Tables {
	t.Helper()
	tables, err := NewTables()
	if err != nil {
		t.Fatal(err)
	}
	return tables
}

func insert[T any](t *testing.T, tables *Tables, rows Table[T], object T) {
	t.Helper()
	txn := tables.DB.WriteTxn(rows)
	defer txn.Abort()
	if _, _, err := rows.Insert(txn, NewRow(object)); err != nil {
		t.Error(err)
	}
	txn.Commit()
}

func named(name string) lb.Service {
	return lb.Service{Cluster: "east", Name: lb.Name{Namespace: "default", Name: name}}
}

// start runs a loop until the test ends.
func start(t *testing.T, f *Follow, step func(statedb.ReadTxn) (time.Time, error)) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- f.Run(ctx, step) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func nothing(statedb.ReadTxn) (time.Time, error) { return time.Time{}, nil }

// TestNothingIsMissedBetweenTwoInputs deletes a row after the first input has
// been opened, but before the row's own input is.
func TestNothingIsMissedBetweenTwoInputs(t *testing.T) {
	tables := newTestTables(t)
	insert(t, tables, tables.Services, named("shop"))
	between := Input{open: func(statedb.WriteTxn) (reader, error) {
		deleted := make(chan struct{})
		go func() {
			defer close(deleted)
			txn := tables.DB.WriteTxn(tables.Services)
			defer txn.Abort()
			if err := Remove(txn, tables.Services, "east/default/shop"); err != nil {
				t.Error(err)
			}
			txn.Commit()
		}()
		select {
		case <-deleted: // The deletion happened before the input was opened, and is missed.
		case <-time.After(50 * time.Millisecond):
		}
		return reader{close: func() {}, next: func(statedb.ReadTxn) (<-chan struct{}, error) { return nil, nil }}, nil
	}}
	gone := make(chan string, 1)
	start(t, NewFollow(tables, Each(tables.Nodes,
		func(statedb.ReadTxn, identity.Node, bool) error { return nil }), between,
		Each(tables.Services, func(_ statedb.ReadTxn, s lb.Service, deleted bool) error {
			if deleted {
				gone <- s.Name.Name
			}
			return nil
		})), nothing)
	select {
	case <-gone:
	case <-time.After(10 * time.Second):
		t.Error("the deletion was missed")
	}
}

func TestInputsAreReadInOrderAsAtOneMoment(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := newTestTables(t)
		var seen []string
		start(t, NewFollow(tables,
			Each(tables.Services, func(read statedb.ReadTxn, s lb.Service, _ bool) error {
				seen = append(seen, "service "+s.Name.Name)
				if s.Name.Name == "shop" { // A concurrent write is seen in the next iteration.
					insert(t, tables, tables.Backends, lb.Backend{Service: s.Name, Slice: "late"})
				}
				return nil
			}),
			Each(tables.Backends, func(_ statedb.ReadTxn, b lb.Backend, _ bool) error {
				seen = append(seen, "backend "+b.Slice)
				return nil
			}),
		), func(statedb.ReadTxn) (time.Time, error) {
			seen = append(seen, "step")
			return time.Time{}, nil
		})
		synctest.Wait()
		seen = nil
		txn := tables.DB.WriteTxn(tables.Services, tables.Backends)
		_, _, err1 := tables.Backends.Insert(txn, NewRow(lb.Backend{Service: named("shop").Name, Slice: "early"}))
		_, _, err2 := tables.Services.Insert(txn, NewRow(named("shop")))
		txn.Commit()
		if err := errors.Join(err1, err2); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		seen = slices.Compact(seen)
		if got, want := strings.Join(seen, ", "), "service shop, backend early, step, backend late, step"; got != want {
			t.Errorf("seen was %s; want %s", got, want)
		}
	})
}

// TestAfterWaitsForAWholeRound calls After during an iteration that has already
// read its inputs.
func TestAfterWaitsForAWholeRound(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := newTestTables(t)
		var f *Follow
		var seen []string
		first := true
		f = NewFollow(tables, Each(tables.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			seen = append(seen, s.Name.Name)
			return nil
		}))
		start(t, f, func(statedb.ReadTxn) (time.Time, error) {
			if first {
				first = false
				insert(t, tables, tables.Services, named("shop"))
				f.After(t.Context(), func() { seen = append(seen, "done") })
			}
			return time.Time{}, nil
		})
		synctest.Wait()
		if got := strings.Join(seen, " "); got != "shop done" {
			t.Errorf("seen was %q; want the row first, and that it is done then", got)
		}
		ended, end := context.WithCancel(t.Context())
		end()
		f.After(ended, func() { t.Error("something was done for a caller that has gone") })
		synctest.Wait()
	})
}

// TestNothingIsMissedWhileALookIsTaken changes the watched state while it is
// being read.
func TestNothingIsMissedWhileALookIsTaken(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var value int
		changed := make(chan struct{})
		change := func() {
			value++
			before := changed
			changed = make(chan struct{}) // first, because the loop fetches it when the previous one closes
			close(before)
		}
		var seen []int
		start(t, NewFollow(newTestTables(t),
			When(func() <-chan struct{} { return changed }, func(statedb.ReadTxn) error {
				seen = append(seen, value)
				if value == 1 {
					change()
				}
				return nil
			})), nothing)
		synctest.Wait()
		change()
		synctest.Wait()
		if !slices.Equal(seen, []int{1, 2}) {
			t.Errorf("seen was %v; want [1 2]", seen)
		}
	})
}

func TestInputsAreClosedAlsoIfOneCannotBeOpened(t *testing.T) {
	open := 0
	good := Input{open: func(statedb.WriteTxn) (reader, error) {
		open++
		return reader{close: func() { open-- }, next: func(statedb.ReadTxn) (<-chan struct{}, error) {
			return nil, nil
		}}, nil
	}}
	broken := errors.New("broken")
	bad := Input{open: func(statedb.WriteTxn) (reader, error) { return reader{}, broken }}
	for _, test := range []struct {
		inputs []Input
		step   error
	}{
		{[]Input{good, bad, good}, nil},
		{[]Input{good, good}, broken},
	} {
		err := NewFollow(newTestTables(t), test.inputs...).Run(t.Context(), func(statedb.ReadTxn) (time.Time, error) {
			return time.Time{}, test.step
		})
		if !errors.Is(err, broken) || open != 0 {
			t.Errorf("the loop ended with %v, and %d inputs are open", err, open)
		}
	}
}
