package table

import "github.com/cilium/statedb"

// While returns an Input for a large table on which the derived state seldom
// depends. needed is called after each step. While it returns false, the table's
// changes are neither decoded nor wake the Follow.
//
// Otherwise changed is called for each row that is written or deleted, and
// possibly for others. If changes were lost between the step that began to need
// the table and the start of the watch, missed is called before the next step.
func While[T any](rows Table[T], needed func() bool, changed func(T), missed func()) Input {
	return Input{open: func(statedb.WriteTxn) (reader, error) {
		var active reader // zero while the table is not needed
		stop := func() {
			if active.close != nil {
				active.close() // or the table would keep its deleted rows
				active = reader{}
			}
		}
		start := func(db *statedb.DB, read statedb.ReadTxn) error {
			txn := db.WriteTxn(rows)
			defer txn.Abort()
			changes, err := rows.Changes(txn)
			if err != nil {
				return err
			}
			if p, ok := changes.(interface{ skipExisting() }); ok {
				p.skipExisting()
			}
			active = changeReader(rows, changes, func(_ statedb.ReadTxn, row T, _ bool) error {
				changed(row)
				return nil
			})
			if rows.Revision(txn.Commit()) != rows.Revision(read) {
				missed()
			}
			return nil
		}
		return reader{
			close: stop,
			next: func(read statedb.ReadTxn) (<-chan struct{}, error) {
				if active.next == nil {
					return nil, nil
				}
				return active.next(read)
			},
			afterStep: func(db *statedb.DB, read statedb.ReadTxn) (bool, error) {
				if !needed() {
					stop()
				} else if active.next == nil {
					return true, start(db, read)
				}
				return false, nil
			},
		}, nil
	}}
}
