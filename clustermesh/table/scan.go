package table

import (
	"iter"

	"github.com/cilium/statedb"
)

// Objects iterates over all objects in key order. It is cheaper than All for a
// large table, because it allocates no rows.
func (t Table[T]) Objects(txn statedb.ReadTxn) iter.Seq[T] {
	return t.objectsOf(txn, t.ByKey(""), matchPrefix)
}

// objectsOf is List or Prefix without the rows.
func (t Table[T]) objectsOf(txn statedb.ReadTxn, q statedb.Query[*Row[T]], m match) iter.Seq[T] {
	p, isPacked := t.RWTable.(*packedTable[T])
	if !isPacked {
		query := t.Prefix
		if m == matchEqual {
			query = t.List
		}
		return statedb.ToSeq(statedb.Map(query(txn, q), func(row *Row[T]) T { return row.Object }))
	}
	cursors := p.cursors(unwatched(p.read(txn)), q, m)
	return func(yield func(T) bool) {
		d := decoder[T]{codec: p.codec}
		for c := range cursors {
			if !yield(*d.object(c)) {
				return
			}
		}
	}
}

// Unapplied iterates in key order over the rows that are pending or have failed.
// It does not decode the others.
func (t Table[T]) Unapplied(txn statedb.ReadTxn) iter.Seq2[*Row[T], statedb.Revision] {
	if p, ok := t.RWTable.(*packedTable[T]); ok {
		return p.decode(unwatched(p.read(txn)).rows.Where(func(c *cell) bool { return c.answer.Load().Kind != Done }))
	}
	return statedb.Filter(t.All(txn), func(row *Row[T]) bool { return row.Status().Kind != Done })
}
