package reconcile

import (
	"context"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
)

// applyUrgent applies the pending urgent rows, in the middle of a backlog. They
// are applied again in their turn, so the final state is that of the usual order.
func (r *Reconciler[T]) applyUrgent(ctx context.Context) {
	if r.Urgent == nil {
		return
	}

	read := r.db.ReadTxn()
	var done []outcome[T]
	for _, row := range r.Urgent(read) {
		if row.Status().Kind != table.Pending {
			continue
		}
		if r.ahead == nil {
			r.ahead = map[string]statedb.Revision{}
		}
		key := r.table.Key(row.Object)
		_, r.ahead[key], _ = r.table.Get(read, r.table.ByKey(key))
		done = r.applyChange(ctx, statedb.Change[*table.Row[T]]{Object: row}, done)
	}
	r.setStatuses(done)
}

// superseded reports whether applyUrgent has applied a newer version of the row.
func (r *Reconciler[T]) superseded(change statedb.Change[*table.Row[T]]) bool {
	return r.ahead != nil && change.Revision < r.ahead[r.table.Key(change.Object.Object)]
}
