package table

import (
	"encoding/json"
	"iter"
	"reflect"
	"sync"

	"github.com/cilium/statedb"
	"github.com/cilium/statedb/index"
)

// Table is a table of rows. Its primary key is always a string, so that
// messages can identify rows.
type Table[T any] struct {
	// Table must declare no methods and name no generic type that has some;
	// see instantiated. Add methods to Access.

	statedb.RWTable[*Row[T]]
	Access[T]
	Key func(T) string
}

// Access has the methods that a Table adds to StateDB's.
type Access[T any] interface {
	// ByKey queries the row with the given primary key.
	ByKey(key string) statedb.Query[*Row[T]]
	// Objects iterates over all objects in key order. It is cheaper than All
	// for a large table, because it allocates no rows.
	Objects(txn statedb.ReadTxn) iter.Seq[T]
	// Unapplied iterates in key order over the rows that are pending or have
	// failed. It does not decode the others.
	Unapplied(txn statedb.ReadTxn) iter.Seq2[*Row[T], statedb.Revision]
	// Answers returns a channel that is closed when the reconciler next updates
	// row statuses. Call it before reading the rows to avoid missing an update.
	Answers() <-chan struct{}
	// Answered wakes the goroutines waiting on Answers.
	Answered()

	// objectsOf is List or Prefix without the rows.
	objectsOf(txn statedb.ReadTxn, q statedb.Query[*Row[T]], m match) iter.Seq[T]
}

// access implements Access.
type access[T any] struct {
	rows          statedb.RWTable[*Row[T]]
	byKey         func(string) statedb.Query[*Row[T]]
	statusChanged notifier
}

func tableOf[T any](
	rows statedb.RWTable[*Row[T]], key func(T) string, primary statedb.Index[*Row[T], string],
) Table[T] {
	return Table[T]{RWTable: rows, Access: &access[T]{rows: rows, byKey: primary.Query}, Key: key}
}

func (a *access[T]) ByKey(key string) statedb.Query[*Row[T]] { return a.byKey(key) }
func (a *access[T]) Answers() <-chan struct{}                { return a.statusChanged.next() }
func (a *access[T]) Answered()                               { a.statusChanged.notify() }

// notifier is a broadcast signal that costs nothing without waiters.
type notifier struct {
	mu sync.Mutex
	ch chan struct{} // nil without waiters
}

func (b *notifier) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch == nil {
		b.ch = make(chan struct{})
	}
	return b.ch
}

func (b *notifier) notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch != nil {
		close(b.ch)
		b.ch = nil
	}
}

// Put inserts an object as a pending row, unless an equal object exists. It
// reports whether it inserted the row.
func Put[T any](txn statedb.WriteTxn, table Table[T], object T, equal func(a, b T) bool) (bool, error) {
	key := table.Key(object)
	old, _, ok := table.Get(txn, table.ByKey(key))
	if ok && equal(old.Object, object) {
		return false, nil
	}
	return true, Write(txn, table, key, object)
}

// Write inserts an object as a pending row. key must be its primary key. Unlike
// Insert, it allocates no Row for a packed table.
func Write[T any](txn statedb.WriteTxn, table Table[T], key string, object T) error {
	if p, ok := table.RWTable.(objectWriter[T]); ok {
		return p.writeObject(txn, key, object)
	}
	_, _, err := table.Insert(txn, NewRow(object))
	return err
}

// objectWriter is implemented by packed tables.
type objectWriter[T any] interface {
	writeObject(txn statedb.WriteTxn, key string, object T) error
}

// Remove deletes the row with the given primary key, if there is one.
func Remove[T any](txn statedb.WriteTxn, table Table[T], key string) error {
	row, _, ok := table.Get(txn, table.ByKey(key))
	if !ok {
		return nil
	}
	_, _, err := table.Delete(txn, row)
	return err
}

func newTable[T any](
	db *statedb.DB, table *Table[T], name string, key func(T) string, more ...statedb.Index[*Row[T], string],
) error {
	primary := stringIndex("key", true, key)
	secondary := make([]statedb.Indexer[*Row[T]], len(more))
	for i := range more {
		secondary[i] = more[i]
	}
	rows, err := statedb.NewTableAny(db, name,
		func() []string { return []string{"Key", "Object", "Status"} },
		func(r *Row[T]) []string {
			object, _ := json.Marshal(r.Object)
			return []string{key(r.Object), string(object), string(r.Status().Kind)}
		}, primary, secondary...)
	*table = tableOf(rows, key, primary)
	return err
}

func stringIndex[T any](name string, unique bool, of func(T) string) statedb.Index[*Row[T], string] {
	return keysIndex(name, unique, func(object T) index.KeySet { return index.NewKeySet(index.String(of(object))) })
}

// stringsIndex returns an index with any number of keys per row.
func stringsIndex[T any](name string, of func(T) []string) statedb.Index[*Row[T], string] {
	return keysIndex(name, false, func(object T) index.KeySet { return index.StringSlice(of(object)) })
}

func keysIndex[T any](name string, unique bool, of func(T) index.KeySet) statedb.Index[*Row[T], string] {
	return statedb.Index[*Row[T], string]{
		Name:       name,
		FromObject: func(r *Row[T]) index.KeySet { return of(r.Object) },
		FromKey:    index.String,
		FromString: index.FromString,
		Unique:     unique,
	}
}

// Equal reports whether a and b are deeply equal.
func Equal[T any](a, b T) bool { return reflect.DeepEqual(a, b) }
