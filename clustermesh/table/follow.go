package table

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/internal/wait"
)

// Follow keeps derived state in sync with a set of tables. It reads the changes
// in its inputs, calls a step function to update the derived state, and waits
// for the next change:
//
//	follow := table.NewFollow(tables,
//		table.Each(tables.Services, func(_ statedb.ReadTxn, s lb.Service, gone bool) error {
//			dirty[s.Name] = struct{}{}
//			return nil
//		}))
//	err := follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
//		return time.Time{}, write(dirty)
//	})
type Follow struct {
	tables *Tables
	inputs []Input
	again  notifier

	mu    sync.Mutex
	after []func()
}

// Input is a source of changes for a Follow. See Each and When.
type Input struct {
	table statedb.TableMeta // nil if the input is not a table
	open  func(txn statedb.WriteTxn) (reader, error)
}

// reader reads an input, from one goroutine.
type reader struct {
	// ask, if not nil, is called before any state is read, and returns an
	// additional channel to wait for, or nil. fired is true if its previous
	// channel has fired.
	arm func(fired bool) <-chan struct{}
	// next handles the pending changes, and returns a channel that is closed
	// when there are more.
	next  func(read statedb.ReadTxn) (more <-chan struct{}, err error)
	close func()
	// afterStep, if not nil, is called after each step with its snapshot. It
	// returns true to request another iteration.
	afterStep func(db *statedb.DB, read statedb.ReadTxn) (again bool, err error)
}

// NewFollow returns a Follow that reads its inputs in the given order, all from
// the same snapshot.
func NewFollow(t *Tables, inputs ...Input) *Follow { return &Follow{tables: t, inputs: inputs} }

// Each returns an Input that calls f for every existing row, and then for every
// row that is written or deleted. Multiple writes to a row between iterations
// are coalesced.
func Each[T any](rows Table[T], f func(read statedb.ReadTxn, row T, gone bool) error) Input {
	return Input{table: rows, open: func(txn statedb.WriteTxn) (reader, error) {
		changes, err := rows.Changes(txn)
		if err != nil {
			return reader{}, err
		}
		return changeReader(rows, changes, f), nil
	}}
}

func changeReader[T any](
	rows Table[T], changes statedb.ChangeIterator[*Row[T]], f func(statedb.ReadTxn, T, bool) error,
) reader {
	if p, ok := changes.(interface{ reuseRow() }); ok {
		p.reuseRow()
	}
	var more <-chan struct{}
	var seen statedb.Revision
	drain := func(read statedb.ReadTxn) error {
		batch, _ := changes.Next(read)
		for change := range batch {
			if err := f(read, change.Object.Object, change.Deleted); err != nil {
				return err
			}
		}
		// The channel that comes with a batch is already closed, which
		// would cause a second iteration for every change.
		_, more = changes.Next(read)
		return nil
	}
	return reader{close: changes.Close, next: func(read statedb.ReadTxn) (_ <-chan struct{}, err error) {
		// The channel alone does not tell: it closes after a commit is visible.
		if revision := rows.Revision(read); more == nil || revision != seen || wait.IsClosed(more) {
			seen, err = revision, drain(read)
		}
		return more, err
	}}
}

// When returns an Input that calls f in each iteration after the channel
// returned by next is closed or delivers a value. Every iteration calls next
// before reading any state, so that no concurrent change is missed.
func When(next func() <-chan struct{}, f func(read statedb.ReadTxn) error) Input {
	return Input{open: func(statedb.WriteTxn) (reader, error) {
		last := next()
		due := false
		return reader{
			close: func() {},
			arm: func(fired bool) <-chan struct{} {
				before := last
				last = next()
				select {
				case <-before:
					fired = true
				default:
				}
				due = fired
				return last
			},
			next: func(read statedb.ReadTxn) (<-chan struct{}, error) {
				if !due {
					return nil, nil
				}
				return nil, f(read)
			},
		}, nil
	}}
}

// Run calls step once all inputs have been read, and again after each change,
// until ctx is done. The step may return a deadline for its next call. An error
// from step or an input stops the loop.
func (f *Follow) Run(ctx context.Context, step func(read statedb.ReadTxn) (again time.Time, err error)) error {
	readers, err := f.open()
	defer func() {
		for _, r := range readers {
			r.close()
		}
	}()
	if err != nil {
		return err
	}
	armed := make([]<-chan struct{}, len(readers))
	var fired []<-chan struct{}
	watch := statedb.NewWatchSet()
	for {
		watch.Clear()
		// This comes first, so that any later call to Again or After causes
		// another iteration.
		watch.Add(f.again.next())
		after := f.takeAfter()
		for i, r := range readers {
			if r.arm != nil {
				armed[i] = r.arm(slices.Contains(fired, armed[i]))
				addWatch(watch, armed[i])
			}
		}
		read := f.tables.DB.ReadTxn()
		for _, r := range readers {
			more, err := r.next(read)
			if err != nil {
				return err
			}
			addWatch(watch, more)
		}
		until, err := step(read)
		if err != nil {
			return err
		}
		if err := f.afterStep(readers, read); err != nil {
			return err
		}
		for _, done := range after {
			done()
		}
		fired = waitAny(ctx, watch, until)
		if ctx.Err() != nil {
			return nil
		}
	}
}

func (f *Follow) afterStep(readers []reader, read statedb.ReadTxn) error {
	for _, r := range readers {
		if r.afterStep == nil {
			continue
		}
		again, err := r.afterStep(f.tables.DB, read)
		if err != nil {
			return err
		}
		if again {
			f.Again()
		}
	}
	return nil
}

// addWatch adds c to watch, unless c is nil.
func addWatch(watch *statedb.WatchSet, c <-chan struct{}) {
	if c != nil {
		watch.Add(c)
	}
}

// waitAny returns the channels that have closed, or none if until passes first.
func waitAny(ctx context.Context, watch *statedb.WatchSet, until time.Time) []<-chan struct{} {
	if !until.IsZero() {
		var done context.CancelFunc
		ctx, done = context.WithDeadline(ctx, until)
		defer done()
	}
	closed, _ := watch.Wait(ctx, 0) // Run checks ctx itself.
	return closed
}

// open opens all inputs in one transaction, so that no change falls between two
// of them. On error, it also returns the readers that must be closed.
func (f *Follow) open() (readers []reader, err error) {
	var tables []statedb.TableMeta
	for _, in := range f.inputs {
		// Several inputs may read one table, which a transaction must name only once.
		isSame := func(t statedb.TableMeta) bool { return t.Name() == in.table.Name() }
		if in.table != nil && !slices.ContainsFunc(tables, isSame) {
			tables = append(tables, in.table)
		}
	}
	txn := f.tables.DB.WriteTxn(tables...)
	defer txn.Abort()
	var errs []error
	for _, in := range f.inputs {
		r, err := in.open(txn)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		readers = append(readers, r)
	}
	txn.Commit()
	return readers, errors.Join(errs...)
}

// Again schedules another call to step, even if nothing has changed. It never
// blocks.
func (f *Follow) Again() { f.again.notify() }

// After arranges for Run to call done once the current table contents have been
// processed, unless ctx is done by then. It never blocks.
func (f *Follow) After(ctx context.Context, done func()) {
	f.mu.Lock()
	f.after = append(f.after, func() {
		if ctx.Err() == nil {
			done()
		}
	})
	f.mu.Unlock()
	f.again.notify()
}

func (f *Follow) takeAfter() []func() {
	f.mu.Lock()
	defer f.mu.Unlock()
	after := f.after
	f.after = nil
	return after
}
