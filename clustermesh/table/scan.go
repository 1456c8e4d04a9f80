package table

import (
	"iter"

	"github.com/cilium/statedb"
)

// scanner is implemented by packed tables.
type scanner[T any] interface {
	objects(statedb.ReadTxn, statedb.Query[*Row[T]], match) iter.Seq[T]
	unapplied(statedb.ReadTxn) iter.Seq2[*Row[T], statedb.Revision]
}

func (a *access[T]) Objects(txn statedb.ReadTxn) iter.Seq[T] {
	return a.objectsOf(txn, a.ByKey(""), matchPrefix)
}

func (a *access[T]) objectsOf(txn statedb.ReadTxn, q statedb.Query[*Row[T]], m match) iter.Seq[T] {
	if p, ok := a.rows.(scanner[T]); ok {
		return p.objects(txn, q, m)
	}
	if m == matchEqual {
		return withoutRows(a.rows.List(txn, q))
	}
	return withoutRows(a.rows.Prefix(txn, q))
}

func withoutRows[T any](rows iter.Seq2[*Row[T], statedb.Revision]) iter.Seq[T] {
	return func(yield func(T) bool) {
		rows(func(row *Row[T], _ statedb.Revision) bool { return yield(row.Object) })
	}
}

func (a *access[T]) Unapplied(txn statedb.ReadTxn) iter.Seq2[*Row[T], statedb.Revision] {
	if p, ok := a.rows.(scanner[T]); ok {
		return p.unapplied(txn)
	}
	rows := a.rows.All(txn)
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
	return t.decode(unwatched(t.read(txn)).rows.Tree().Where(func(c *cell) bool { return c.result.Load().Kind != Done }))
}

// objectsWith iterates over the objects in which a boolean field is true.
func (t *packedTable[T]) objectsWith(txn statedb.ReadTxn, name string) iter.Seq[T] {
	rows := unwatched(t.read(txn)).rows.Tree()
	field := t.codec.Field(name)
	return func(yield func(T) bool) {
		d := decoder[T]{codec: t.codec}
		for c := range rows.From(nil) {
			if len(c.Fields[field]) > 0 && !yield(*d.object(c)) {
				return
			}
		}
	}
}
