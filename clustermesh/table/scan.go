package table

import (
	"iter"

	"github.com/cilium/statedb"
)

// scanner is implemented by packed tables. Table and Tables must not name
// packedTable itself: every package that imports this one would then compile
// its methods for every table, which doubles the time of a build.
type scanner[T any] interface {
	objects(statedb.ReadTxn, statedb.Query[*Row[T]], match) iter.Seq[T]
	unapplied(statedb.ReadTxn) iter.Seq2[*Row[T], statedb.Revision]
}

// Objects iterates over all objects in key order. It is cheaper than All for a
// large table, because it allocates no rows.
func (t Table[T]) Objects(txn statedb.ReadTxn) iter.Seq[T] {
	return t.objectsOf(txn, t.ByKey(""), matchPrefix)
}

// objectsOf is List or Prefix without the rows.
func (t Table[T]) objectsOf(txn statedb.ReadTxn, q statedb.Query[*Row[T]], m match) iter.Seq[T] {
	if p, ok := t.RWTable.(scanner[T]); ok {
		return p.objects(txn, q, m)
	}
	if m == matchEqual {
		return withoutRows(t.List(txn, q))
	}
	return withoutRows(t.Prefix(txn, q))
}

func withoutRows[T any](rows iter.Seq2[*Row[T], statedb.Revision]) iter.Seq[T] {
	return func(yield func(T) bool) {
		rows(func(row *Row[T], _ statedb.Revision) bool { return yield(row.Object) })
	}
}

// Unapplied iterates in key order over the rows that are pending or have failed.
// It does not decode the others.
func (t Table[T]) Unapplied(txn statedb.ReadTxn) iter.Seq2[*Row[T], statedb.Revision] {
	if p, ok := t.RWTable.(scanner[T]); ok {
		return p.unapplied(txn)
	}
	rows := t.All(txn)
	return func(yield func(*Row[T], statedb.Revision) bool) {
		rows(func(row *Row[T], revision statedb.Revision) bool {
			return row.Status().Kind == Done || yield(row, revision)
		})
	}
}

func (t *packedTable[T]) objects(txn statedb.ReadTxn, q statedb.Query[*Row[T]], m match) iter.Seq[T] {
	cursors := t.cursors(unwatched(t.read(txn)), q, m)
	return func(yield func(T) bool) {
		d := decoder[T]{codec: t.codec}
		for c := range cursors {
			if !yield(*d.object(c)) {
				return
			}
		}
	}
}

func (t *packedTable[T]) unapplied(txn statedb.ReadTxn) iter.Seq2[*Row[T], statedb.Revision] {
	return t.decode(unwatched(t.read(txn)).rows.Where(func(c *cell) bool { return c.answer.Load().Kind != Done }))
}
