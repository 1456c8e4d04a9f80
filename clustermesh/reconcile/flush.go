package reconcile

import (
	"context"
	"errors"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
)

// Flush returns once the table's current changes and any scheduled prune have been
// applied. It fails if an entry that should be gone may remain in the target.
func (r *Reconciler[T]) Flush(ctx context.Context) error {
	result := make(chan error, 1)
	select {
	case r.flushes <- result:
	case <-ctx.Done():
		return ctx.Err()
	}

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// flush is Run's side of Flush.
func (r *Reconciler[T]) flush(
	ctx context.Context, changes statedb.ChangeIterator[*table.Row[T]],
) error {
	r.applyChanges(ctx, changes)
	select {
	case <-r.prune:
		r.runPrune(ctx)
	default:
	}

	r.recordFailedDeletes()
	if problems := r.Problems(); len(problems) > 0 {
		return errors.New(problems[0].Message())
	}
	return nil
}
