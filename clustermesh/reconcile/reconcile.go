// Package reconcile keeps targets, such as BPF maps, routes or etcd, in sync
// with tables.
//
// It runs one loop per target, which reads one table and retries failures. It
// must not depend on a target's contents or the meaning of rows.
//
// The loop has the contract of StateDB's reconciler, which would require its dependency
// injection framework. A row's status is not a table write, or each change would be written
// twice and wake every watcher twice. Code that needs the status subscribes to it. The
// address and target reconcilers apply this node's pending rows after every 1,024 others,
// and prune only while the maps hold the previous agent's entries, because a prune reads
// the whole table.
package reconcile

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// Bounds of the retry backoff for failed rows. The delay doubles each time.
const (
	minBackoff   = 50 * time.Millisecond
	LongestRetry = 2 * time.Second
)

// statusBatchSize limits the rows whose status has not been written yet. After the
// first listing a table may have a million changes.
const statusBatchSize = 1024

// Target is the state that a reconciler syncs with a table, such as a BPF map,
// routes or etcd. Its methods are called from one goroutine and must be
// idempotent.
type Target[T any] interface {
	Update(ctx context.Context, object T) error
	Delete(ctx context.Context, object T) error
	// Prune removes entries that are not desired, but only for clusters that have
	// synced.
	Prune(ctx context.Context, desired iter.Seq[T], synced func(identity.ClusterID) bool) error
}

// Reconciler syncs one target with one table. It implements the contract of
// StateDB's reconciler in a single loop, because that reconciler's job group can
// only be built through dependency injection.
type Reconciler[T any] struct {
	name   string
	table  table.Table[T]
	db     *statedb.DB
	target Target[T]
	// prune requests a prune. synced reports whose entries may be removed.
	prune  chan struct{}
	synced func(identity.ClusterID) bool
	// flushes receives the requests of Flush.
	flushes chan chan<- error
	// Moved reports whether two versions of a row map to different target
	// entries, so that the old entry must be deleted. It is nil if the row key
	// alone identifies the entry. If it is set, applied tracks the objects in the
	// target.
	Moved   func(old, now T) bool
	applied map[string]T
	// Urgent, if set, lists the few rows that must not wait behind a backlog.
	// It must be safe to apply them before earlier changes of other rows.
	Urgent func(statedb.ReadTxn) []*table.Row[T]
	// UpdateAll, if set, is a faster equivalent of the target's Update for each
	// object in order. After an error, any of them may have been applied.
	UpdateAll func(ctx context.Context, objects iter.Seq[T]) error
	// BatchOnlyNew limits UpdateAll to rows that replace none; see table.Row.IsNew.
	BatchOnlyNew bool
	// ahead holds the revisions of the rows that were applied early.
	ahead map[string]statedb.Revision
	// NeedsPrune, if set, reports whether the target may have stale entries of
	// synced clusters. A prune reads the whole table.
	NeedsPrune func(synced func(identity.ClusterID) bool) bool
	log        *slog.Logger

	failed map[string]*failure[T]
	// retried is when failures were last retried.
	retried  time.Time
	overflow overflow

	// deleteFailure and pruneFailure leave entries in the target that no row shows.
	deleteFailure, pruneFailure problem.Failure

	mu sync.Mutex
	// overflowing counts the rows in overflow, by map name.
	overflowing map[string]int
}

// failure is a row that could not be applied to the target.
type failure[T any] struct {
	object  T
	deleted bool
	backoff time.Duration
	next    time.Time
}

// New returns a reconciler for a table. synced reports whether a cluster's
// target entries that have no row can be treated as stale.
func New[T any](
	name string, tables *table.Tables, rows table.Table[T], target Target[T], synced func(identity.ClusterID) bool,
	log *slog.Logger,
) *Reconciler[T] {
	return &Reconciler[T]{
		name: name, table: rows, db: tables.DB, target: target, synced: synced,
		prune: make(chan struct{}, 1), log: log.With("target", name),
		failed:  map[string]*failure[T]{},
		applied: map[string]T{}, flushes: make(chan chan<- error),
	}
}

// Prune schedules a prune. It never blocks.
func (r *Reconciler[T]) Prune() {
	wait.Notify(r.prune)
}

// Run reconciles until ctx is done.
func (r *Reconciler[T]) Run(ctx context.Context) error {
	// statedb needs a write transaction to subscribe to changes. No row is written.
	txn := r.db.WriteTxn(r.table)
	changes, err := r.table.Changes(txn)
	if err != nil {
		txn.Abort()
		return err
	}
	txn.Commit()
	defer changes.Close()

	retry := time.NewTimer(time.Hour)
	defer retry.Stop()
	for {
		more := r.applyChanges(ctx, changes)
		r.recordFailedDeletes()
		if len(r.failed) > 0 || len(r.overflow.keys) > 0 {
			retry.Reset(r.untilRetry())
		} else {
			retry.Stop()
		}

		select {
		case <-more:
		case <-retry.C:
			r.setStatuses(r.retry(ctx))
			r.setStatuses(r.retryOverflow(ctx))
		case <-r.prune:
			r.applyChanges(ctx, changes) // They may show that no prune is needed.
			r.runPrune(ctx)
		case result := <-r.flushes:
			result <- r.flush(ctx, changes)
		case <-ctx.Done():
			return nil
		}
	}
}

// applyChanges applies the changes up to now. It returns a channel that is
// closed when there are more.
func (r *Reconciler[T]) applyChanges(
	ctx context.Context, changes statedb.ChangeIterator[*table.Row[T]],
) <-chan struct{} {
	read := r.db.ReadTxn()
	batch, _ := changes.Next(read)
	var done []outcome[T]
	var updates []*table.Row[T]
	flush := func() {
		if len(updates) > 0 {
			done = r.applyUpdates(ctx, updates, done)
			updates = updates[:0]
		}
	}
	n := 0
	for change := range batch {
		switch {
		case r.superseded(change):
		case r.UpdateAll != nil && !change.Deleted && (!r.BatchOnlyNew || change.Object.IsNew()):
			updates = append(updates, change.Object)
		default:
			// The batched updates came first, so they must be applied first.
			flush()
			done = r.applyChange(ctx, change, done)
		}
		n++

		// A long batch must not hold back statuses or urgent rows until its end.
		if n%statusBatchSize == 0 {
			flush()
			r.setStatuses(done)
			done = done[:0]
			r.applyUrgent(ctx)
		}
	}
	flush()
	r.setStatuses(done)
	r.ahead = nil // The next batch is at least as new as those rows.

	// The channel that comes with a batch is already closed.
	_, more := changes.Next(read)
	return more
}

// outcome is the result of applying a row.
type outcome[T any] struct {
	row *table.Row[T]
	err error
}

func (r *Reconciler[T]) applyChange(
	ctx context.Context, change statedb.Change[*table.Row[T]], done []outcome[T],
) []outcome[T] {
	row := change.Object
	key := r.table.Key(row.Object)
	if change.Deleted {
		delete(r.failed, key)
		r.recordOverflow(key, nil)
		r.remove(ctx, key, row.Object)
		return done
	}

	if old := r.failed[key]; old != nil && old.deleted {
		// A row whose deletion failed exists again. The update overwrites the
		// old entry, or deletes it if the row has moved.
		delete(r.failed, key)
	}
	return append(done, r.update(ctx, key, row))
}

func (r *Reconciler[T]) update(ctx context.Context, key string, row *table.Row[T]) outcome[T] {
	err := r.deleteIfMoved(ctx, key, row.Object)
	if err == nil {
		err = r.target.Update(ctx, row.Object)
	}
	if full := r.recordOverflow(key, err); err != nil && !full {
		r.fail(key, row.Object, false, err)
	} else {
		delete(r.failed, key)
	}
	return outcome[T]{row, err}
}

// remove deletes a row's entry, and schedules a retry on failure.
func (r *Reconciler[T]) remove(ctx context.Context, key string, object T) {
	err := r.deleteIfMoved(ctx, key, object)
	if err == nil {
		err = r.target.Delete(ctx, object)
	}
	if err != nil {
		r.fail(key, object, true, err)
		return
	}
	delete(r.failed, key)
	delete(r.applied, key)
}

// deleteIfMoved deletes a row's previous entry if the row has moved, and records the
// current one. The change stream does not show moves: a row that was deleted
// and reinserted appears as one change.
func (r *Reconciler[T]) deleteIfMoved(ctx context.Context, key string, now T) error {
	if r.Moved == nil {
		return nil
	}
	if old, ok := r.applied[key]; ok && r.Moved(old, now) {
		if err := r.target.Delete(ctx, old); err != nil {
			return err
		}
	}
	r.applied[key] = now
	return nil
}

// ErrNotYet marks an ordinary wait for another reconciler. The row is retried without a warning.
var ErrNotYet = errors.New("not yet")

func (r *Reconciler[T]) fail(key string, object T, deleted bool, err error) {
	f := r.failed[key]
	if f == nil {
		f = &failure[T]{backoff: minBackoff}
		r.failed[key] = f
		if !errors.Is(err, ErrNotYet) {
			r.log.Warn("reconciliation failed; will retry", "key", key, "error", err)
		}
	}
	f.object = object
	f.deleted = deleted
	f.next = time.Now().Add(f.backoff)
	f.backoff = min(2*f.backoff, LongestRetry)
}

// recordFailedDeletes records the failed deletions for status.
func (r *Reconciler[T]) recordFailedDeletes() {
	count := 0
	first := ""
	for key, f := range r.failed {
		if f.deleted {
			count++
			first = key
		}
	}
	var failure error
	if count > 0 {
		failure = fmt.Errorf("%d deleted %s could not be removed yet, including %s", count, r.name, first)
	}
	r.deleteFailure.Set(failure)
}

// Problems describes failures to remove target entries that no longer have a
// row.
func (r *Reconciler[T]) Problems() problem.List {
	describe := func(err error) problem.Problem {
		return problem.New(problem.NotApplied, "%v", err).About(problem.Object, r.name)
	}
	return slices.Concat(r.deleteFailure.Report(describe), r.pruneFailure.Report(describe))
}

// untilRetry returns the time until the next retry. Retries are batched, at
// most one pass per minBackoff, because each pass visits all failures.
func (r *Reconciler[T]) untilRetry() time.Duration {
	wait := time.Hour
	if len(r.overflow.keys) > 0 {
		wait = time.Until(r.overflow.due)
	}
	for _, f := range r.failed {
		wait = min(wait, time.Until(f.next))
	}
	return max(wait, time.Until(r.retried.Add(minBackoff)), 0)
}

func (r *Reconciler[T]) retry(ctx context.Context) []outcome[T] {
	var done []outcome[T]
	read := r.db.ReadTxn()
	now := time.Now()
	r.retried = now
	before := len(r.failed)
	for key, f := range r.failed {
		if f.next.After(now) {
			continue
		}
		if f.deleted {
			r.remove(ctx, key, f.object)
			continue
		}
		row, _, ok := r.table.Get(read, r.table.ByKey(key))
		if !ok {
			delete(r.failed, key)
			continue
		}
		done = append(done, r.update(ctx, key, row))
	}

	if len(r.failed) < before {
		r.retrySoon(now)
	}
	return done
}

// retrySoon resets the backoff of all failures. One success suggests that a
// shared cause, such as an etcd outage or an unclaimed node name, is resolved.
func (r *Reconciler[T]) retrySoon(now time.Time) {
	for _, f := range r.failed {
		f.next = now
		f.backoff = minBackoff
	}
}

// setStatuses sets the rows' statuses. A row that a source has rewritten since is a
// different Row, and is unaffected.
func (r *Reconciler[T]) setStatuses(done []outcome[T]) {
	if len(done) == 0 {
		return
	}

	now := time.Now()
	applied := &table.Status{Kind: table.Done, At: now}
	var failed *table.Status // shared by consecutive rows with the same error
	for _, o := range done {
		if o.err == nil {
			o.row.Answer(applied)
			continue
		}
		if text := o.err.Error(); failed == nil || failed.Error != text {
			failed = &table.Status{Kind: table.Failed, Error: text, At: now}
		}
		if old := o.row.Status(); old.Kind != table.Failed || old.Error != failed.Error {
			o.row.Answer(failed)
		}
	}
	r.table.Answered()
}

func (r *Reconciler[T]) runPrune(ctx context.Context) {
	// Snapshot the synced clusters before reading the table. A cluster that
	// syncs afterwards may have rows that this read lacks.
	var settled [math.MaxUint8 + 1]bool
	for id := range settled {
		settled[id] = r.synced(identity.ClusterID(id))
	}

	synced := func(id identity.ClusterID) bool { return settled[id] }
	desired := func(yield func(T) bool) { r.table.Objects(r.db.ReadTxn())(yield) }
	var err error
	if r.NeedsPrune == nil || r.NeedsPrune(synced) {
		err = r.target.Prune(ctx, desired, synced)
	}
	var failure error
	if err != nil {
		r.log.Warn("failed to remove stale entries; will retry", "error", err)
		failure = fmt.Errorf("stale %s remain: %v", r.name, err)
		time.AfterFunc(LongestRetry, r.Prune)
	}
	r.pruneFailure.Set(failure)
}
