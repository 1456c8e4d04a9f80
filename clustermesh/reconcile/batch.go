package reconcile

import (
	"context"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
)

// minBatch is the number of consecutive updates from which UpdateAll is used.
const minBatch = 16

// applyUpdates applies consecutive written rows. If the batch fails, single updates
// find out which rows are affected.
func (r *Reconciler[T]) applyUpdates(
	ctx context.Context, rows []*table.Row[T], done []outcome[T],
) []outcome[T] {
	objects := func(yield func(T) bool) {
		for _, row := range rows {
			if !yield(row.Object) {
				return
			}
		}
	}

	// Moves and earlier failures need bookkeeping for each row.
	applied := len(rows) >= minBatch && r.Moved == nil && len(r.failed) == 0 && len(r.overflow.keys) == 0 &&
		r.UpdateAll(ctx, objects) == nil
	for _, row := range rows {
		if applied {
			done = append(done, outcome[T]{row: row})
		} else {
			done = r.applyChange(ctx, statedb.Change[*table.Row[T]]{Object: row}, done)
		}
	}
	return done
}
