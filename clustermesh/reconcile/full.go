package reconcile

import (
	"context"
	"errors"
	"maps"
	"time"
)

const (
	// overflowRetryInterval is the interval at which rows that found no room
	// are retried.
	overflowRetryInterval = 500 * time.Millisecond
	// maxOverflowFailures is the number of failures that ends a retry round. There may
	// be a million rows, and most fail for the same reason as the first.
	maxOverflowFailures = 16
)

// fullError is an error of a target that has no room for a row.
type fullError interface {
	error
	// Full names the full map.
	Full() string
}

// overflow holds the rows that found no room. Unlike other failures, they cost
// nothing per change and are not logged one by one.
type overflow struct {
	// keys maps each row's key to the name of the full map.
	keys map[string]string
	due  time.Time
}

// Overflow returns the number of rows that are waiting for room, by map name.
func (r *Reconciler[T]) Overflow() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.overflowing)
}

// recordOverflow records whether a row's latest result, which may be nil, is a lack of
// room, and reports that.
func (r *Reconciler[T]) recordOverflow(key string, err error) bool {
	was := r.overflow.keys[key]
	is := ""
	if full, ok := errors.AsType[fullError](err); ok {
		is = full.Full()
	}

	if is == was {
		return is != ""
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if was != "" {
		delete(r.overflow.keys, key)
		r.overflowing[was]--
		if r.overflowing[was] == 0 {
			delete(r.overflowing, was)
			r.log.Info("all entries fit again", "map", was)
		}
	}

	if is == "" {
		if len(r.overflow.keys) == 0 {
			r.overflow = overflow{} // a Go map never shrinks
		}
		return false
	}

	if r.overflow.keys == nil {
		r.overflow = overflow{map[string]string{}, time.Now().Add(overflowRetryInterval)}
		r.overflowing = map[string]int{}
	}

	r.overflow.keys[key] = is
	r.overflowing[is]++
	if r.overflowing[is] == 1 {
		r.log.Warn("a map is full; new entries wait for room", "key", key, "error", err)
	}
	return true
}

// retryOverflow retries rows in random order for as long as they fit.
func (r *Reconciler[T]) retryOverflow(ctx context.Context) (done []outcome[T]) {
	now := time.Now()
	if len(r.overflow.keys) == 0 || now.Before(r.overflow.due) {
		return nil
	}

	r.overflow.due = now.Add(overflowRetryInterval)
	read := r.db.ReadTxn()
	failures := 0
	for key := range r.overflow.keys {
		row, _, ok := r.table.Get(read, r.table.ByKey(key))
		if !ok {
			continue // its deletion is among the next changes
		}
		done = append(done, r.update(ctx, key, row))
		if done[len(done)-1].err != nil {
			failures++
		}
		if len(done) == statusBatchSize {
			r.overflow.due = now // continue after the pending changes
		}
		if failures == maxOverflowFailures || len(done) == statusBatchSize {
			break
		}
	}
	return done
}
