package table

import (
	"encoding/binary"
	"errors"
	"iter"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"
	"github.com/cilium/statedb/index"

	"causeway/internal/packed"
)

// packedTable is a StateDB table for the rows of which there is one per endpoint in
// the mesh. StateDB's own tables take about 1 KB per row with two indexes, most of
// it tree nodes and their watch channels. A packed table takes about 100 bytes.
//
// The rows are in immutable trees, whose roots are the only object of a StateDB
// table. So locks, snapshots, commits and aborts are StateDB's, and cover both
// kinds of table. Callers can see two differences: each read returns a new *Row,
// and a watch channel closes when any row changes.
//
// Writes are buffered, and reach a tree when it is next scanned, which may be
// after the commit. A lookup by primary key is not a scan.
type packedTable[T any] struct {
	statedb.TableMeta
	db    *statedb.DB
	store statedb.RWTable[*packedRows]
	codec *packed.Codec[T]

	key     func(T) string
	primary statedb.Index[*Row[T], string]
	indexes []statedb.Index[*Row[T], string]
	// digest, if set, adds a hash of each row to its entries in the first index; see
	// digestsOf.
	digest func(*T) uint64
	// observe, if set, is called with each change, under the table's lock. old or now
	// may be nil.
	observe func(old, now *Row[T])

	// writing is the last packedRows that a transaction created.
	writing atomic.Pointer[packedRows]
	readers changeReaders
	// These are reused by writes, which hold the table's lock.
	row    Row[T]
	record packed.Scratch
	entry  entryScratch
}

// packedRows is one version of a table. Only the transaction that created it
// may modify it.
type packedRows struct {
	revision statedb.Revision
	// deletions counts those since the table was created.
	deletions uint64
	rows      *packed.Buffer[*cell]
	// indexes have one key for each row and value: VALUE, 0, PRIMARY KEY.
	indexes []*packed.Buffer[packed.NoTag]
	// deleted has the rows whose deletion a change iterator has yet to report.
	// prunedLen is its size after it was last pruned.
	deleted   packed.Tree[*cell]
	prunedLen int
	// pending is shared by the rows that were written at about the same time.
	pending *Status
	// inserted counts the transaction's rows, and cells are unused ones.
	inserted int
	cells    []cell
}

// newCell returns the cell of the next revision. A large transaction allocates
// them in blocks, which the garbage collector marks much faster. Others do not,
// because one live cell keeps its whole block.
func (v *packedRows) newCell() *cell {
	const large, block = 128, 16
	v.inserted++
	if len(v.cells) == 0 {
		size := 1
		if v.inserted > large {
			size = block
		}
		v.cells = make([]cell, size)
	}
	c := &v.cells[0]
	v.revision++
	v.cells = v.cells[1:]
	c.version = v.revision
	return c
}

// cell is the part of a packed row that all its copies share.
type cell struct {
	// version is the revision, and the flag newKey.
	version uint64
	result  atomic.Pointer[Status]
}

// newKey is the flag behind Row.IsNew.
const newKey = 1 << 63

func (c *cell) Revision() uint64 { return c.version &^ newKey }

var (
	rootIndex = statedb.Index[*packedRows, string]{
		Name:       "root",
		FromObject: func(*packedRows) index.KeySet { return index.NewKeySet(index.String("root")) },
		FromKey:    index.String,
		FromString: index.FromString,
		Unique:     true,
	}
	rootQuery = rootIndex.Query("root")
)

// newPackedTable is newTable for a table with many rows. See packed.NewCodec for
// the types that T may contain.
func newPackedTable[T any](
	db *statedb.DB, table *Table[T], name string, key func(T) string, more ...statedb.Index[*Row[T], string],
) error {
	primary := stringIndex("key", true, key)
	codec, err := packed.NewCodec[T]()
	if err != nil {
		return err
	}
	store, err := statedb.NewTableAny(db, name, func() []string { return nil },
		func(*packedRows) []string { return nil }, rootIndex)
	if err != nil {
		return err
	}
	rows := &packedTable[T]{
		TableMeta: store, db: db, store: store, codec: codec, key: key, primary: primary, indexes: more,
	}
	*table = tableOf(rows, key, primary)
	txn := db.WriteTxn(store)
	defer txn.Abort()
	empty := &packedRows{rows: new(packed.Buffer[*cell])}
	for range more {
		empty.indexes = append(empty.indexes, new(packed.Buffer[packed.NoTag]))
	}
	if _, _, err := store.Insert(txn, empty); err != nil {
		return err
	}
	txn.Commit()
	return nil
}

// read returns the version that txn sees, and a channel that closes when a newer
// one is committed.
func (t *packedTable[T]) read(txn statedb.ReadTxn) (*packedRows, <-chan struct{}) {
	v, _, changed, _ := t.store.GetWatch(txn, rootQuery)
	return v, changed
}

// write returns the version that txn may modify, creating it on first use.
func (t *packedTable[T]) write(txn statedb.WriteTxn) (*packedRows, error) {
	v, _ := t.read(txn)
	if committed, _ := t.read(t.db.ReadTxn()); v != committed && v == t.writing.Load() {
		return v, nil
	}
	next := *v
	next.rows = packed.NewBuffer(v.rows.Tree())
	next.indexes = nil
	next.inserted = 0
	next.cells = nil
	for _, index := range v.indexes {
		next.indexes = append(next.indexes, packed.NewBuffer(index.Tree()))
	}
	if _, _, err := t.store.Insert(txn, &next); err != nil {
		return nil, err
	}
	t.writing.Store(&next)
	next.pruneDeleted(t.readers.oldest())
	return &next, nil
}

// decoder turns the records at one cursor into rows. It decodes only the fields
// that differ from the previous row's, so rows share equal strings and slices.
type decoder[T any] struct {
	codec *packed.Codec[T]
	last  T
}

func (d *decoder[T]) object(c *packed.Cursor[*cell]) *T {
	d.codec.Decode(&d.last, c.Fields, c.Changed)
	c.Changed = 0
	return &d.last
}

func (d *decoder[T]) row(c *packed.Cursor[*cell]) *Row[T] {
	return &Row[T]{Object: *d.object(c), cell: c.Tag}
}

func (t *packedTable[T]) decode(cursors iter.Seq[*packed.Cursor[*cell]]) iter.Seq2[*Row[T], statedb.Revision] {
	return func(yield func(*Row[T], statedb.Revision) bool) {
		d := decoder[T]{codec: t.codec}
		for c := range cursors {
			if !yield(d.row(c), c.Tag.Revision()) {
				return
			}
		}
	}
}

// find returns the row with a primary key, or nil.
func (t *packedTable[T]) find(v *packedRows, key []byte) *Row[T] {
	c := packed.NewCursor[*cell]()
	defer c.Close()
	if !v.rows.Get(c, key) {
		return nil
	}
	row := &Row[T]{cell: c.Tag}
	t.codec.Decode(&row.Object, c.Fields, c.Changed)
	return row
}

// parseQuery returns a query's index name and key, which StateDB does not export.
func parseQuery[T any](q statedb.Query[T]) (name string, key []byte) {
	v := reflect.ValueOf(q)
	return v.Field(0).String(), v.Field(1).Bytes()
}

// match is how a query's key is compared with those of an index.
type match int

const (
	matchEqual match = iota
	matchPrefix
	matchFrom
)

func (t *packedTable[T]) query(
	txn statedb.ReadTxn, q statedb.Query[*Row[T]], m match,
) (iter.Seq2[*Row[T], statedb.Revision], <-chan struct{}) {
	v, changed := t.read(txn)
	return t.decode(t.cursors(v, q, m)), changed
}

func (t *packedTable[T]) cursors(v *packedRows, q statedb.Query[*Row[T]], m match) iter.Seq[*packed.Cursor[*cell]] {
	name, key := parseQuery(q)
	if name == t.primary.Name {
		return search(v.rows.Tree(), key, m)
	}
	rows := v.rows.Tree()
	entries := t.entries(v, name, key, m)
	return func(yield func(*packed.Cursor[*cell]) bool) {
		c := packed.NewCursor[*cell]()
		defer c.Close()
		for entry := range entries {
			if rows.Get(c, primaryKey(entry.Key())) && !yield(c) {
				return
			}
		}
	}
}

func search[T packed.Tag](tree packed.Tree[T], key []byte, m match) iter.Seq[*packed.Cursor[T]] {
	switch m {
	case matchFrom:
		return tree.From(key)
	case matchPrefix:
		return tree.Prefix(key)
	}
	return func(yield func(*packed.Cursor[T]) bool) {
		c := packed.NewCursor[T]()
		defer c.Close()
		if tree.Get(c, key) {
			yield(c)
		}
	}
}

// statusOf returns the status that a new row starts with.
func statusOf[T any](v *packedRows, row *Row[T]) *Status {
	status := row.Status()
	if status.Kind != Pending {
		return new(status)
	}
	if v.pending == nil || status.At.Sub(v.pending.At).Abs() > 10*time.Millisecond {
		v.pending = new(status)
	}
	return v.pending
}

// insert writes a row, and returns the one that it replaces, or nil.
func (t *packedTable[T]) insert(v *packedRows, key string, row *Row[T]) *Row[T] {
	record := t.codec.EncodeTo(&t.record, key, &row.Object)
	old := t.find(v, record[0])
	deleted := v.deleted.Len()
	v.deleted = v.deleted.Delete(record[0])
	c := v.newCell()
	if old == nil && v.deleted.Len() == deleted {
		c.version |= newKey
	}
	c.result.Store(statusOf(v, row))
	row.cell = c
	v.rows.Put(record, c)
	t.reindex(v, key, old, row)
	return old
}

// writeObject implements Write.
func (t *packedTable[T]) writeObject(txn statedb.WriteTxn, key string, object T) error {
	v, err := t.write(txn)
	if err != nil {
		return err
	}
	t.row.Object, t.row.since, t.row.cell = object, time.Now().UnixNano(), nil
	t.insert(v, key, &t.row)
	return nil
}

// The remaining methods implement statedb.RWTable.

func (t *packedTable[T]) Insert(txn statedb.WriteTxn, row *Row[T]) (*Row[T], bool, error) {
	v, err := t.write(txn)
	if err != nil {
		return nil, false, err
	}
	old := t.insert(v, t.key(row.Object), row)
	return old, old != nil, nil
}

func (t *packedTable[T]) Delete(txn statedb.WriteTxn, row *Row[T]) (*Row[T], bool, error) {
	key := t.key(row.Object)
	v, _ := t.read(txn)
	old := t.find(v, []byte(key))
	if old == nil {
		return nil, false, nil
	}
	v, err := t.write(txn)
	if err != nil {
		return nil, false, err
	}
	v.revision++
	v.deletions++
	v.rows.Delete([]byte(key))
	t.reindex(v, key, old, nil)
	if t.readers.oldest() < v.revision {
		c := &cell{version: v.revision}
		c.result.Store(old.cell.result.Load())
		v.deleted = v.deleted.Put(t.codec.EncodeTo(&t.record, key, &old.Object), c)
	}
	return old, true, nil
}

func (t *packedTable[T]) DeleteAll(txn statedb.WriteTxn) (err error) {
	for row := range t.All(txn) {
		if _, _, err = t.Delete(txn, row); err != nil {
			break
		}
	}
	return err
}

func (t *packedTable[T]) InsertWatch(txn statedb.WriteTxn, row *Row[T]) (*Row[T], bool, <-chan struct{}, error) {
	old, had, err := t.Insert(txn, row)
	_, changed := t.read(txn)
	return old, had, changed, err
}

func (t *packedTable[T]) Modify(
	txn statedb.WriteTxn, row *Row[T], merge func(old, now *Row[T]) *Row[T],
) (*Row[T], bool, error) {
	if old, _, ok := t.Get(txn, t.queryOf(row)); ok {
		row = merge(old, row)
	}
	return t.Insert(txn, row)
}

func (t *packedTable[T]) CompareAndSwap(
	txn statedb.WriteTxn, revision statedb.Revision, row *Row[T],
) (*Row[T], bool, error) {
	if old, err := t.compare(txn, revision, row); err != nil {
		return old, old != nil, err
	}
	return t.Insert(txn, row)
}

func (t *packedTable[T]) CompareAndDelete(
	txn statedb.WriteTxn, revision statedb.Revision, row *Row[T],
) (*Row[T], bool, error) {
	if old, err := t.compare(txn, revision, row); errors.Is(err, statedb.ErrRevisionNotEqual) {
		return old, true, err
	}
	return t.Delete(txn, row)
}

// queryOf returns the query for a row's key.
func (t *packedTable[T]) queryOf(row *Row[T]) statedb.Query[*Row[T]] {
	query, _ := t.primary.QueryFromObject(row) // Every row has a key.
	return query
}

// compare checks the revision of the row with like's key. 0 matches anything.
func (t *packedTable[T]) compare(txn statedb.ReadTxn, revision statedb.Revision, like *Row[T]) (*Row[T], error) {
	switch old, has, ok := t.Get(txn, t.queryOf(like)); {
	case revision == 0 || has == revision:
		return old, nil
	case ok:
		return old, statedb.ErrRevisionNotEqual
	}
	return nil, statedb.ErrObjectNotFound
}

func (t *packedTable[T]) Get(txn statedb.ReadTxn, q statedb.Query[*Row[T]]) (*Row[T], statedb.Revision, bool) {
	row, revision, _, ok := t.GetWatch(txn, q)
	return row, revision, ok
}

func (t *packedTable[T]) GetWatch(
	txn statedb.ReadTxn, q statedb.Query[*Row[T]],
) (*Row[T], statedb.Revision, <-chan struct{}, bool) {
	v, changed := t.read(txn)
	if name, key := parseQuery(q); name == t.primary.Name {
		if row := t.find(v, key); row != nil {
			return row, row.cell.Revision(), changed, true
		}
		return nil, 0, changed, false
	}
	for row, revision := range t.List(txn, q) {
		return row, revision, changed, true
	}
	return nil, 0, changed, false
}

func (t *packedTable[T]) All(txn statedb.ReadTxn) iter.Seq2[*Row[T], statedb.Revision] {
	return unwatched(t.AllWatch(txn))
}

func (t *packedTable[T]) AllWatch(txn statedb.ReadTxn) (iter.Seq2[*Row[T], statedb.Revision], <-chan struct{}) {
	v, changed := t.read(txn)
	return t.decode(v.rows.Tree().From(nil)), changed
}

func (t *packedTable[T]) List(txn statedb.ReadTxn, q statedb.Query[*Row[T]]) iter.Seq2[*Row[T], statedb.Revision] {
	return unwatched(t.ListWatch(txn, q))
}

func (t *packedTable[T]) ListWatch(
	txn statedb.ReadTxn, q statedb.Query[*Row[T]],
) (iter.Seq2[*Row[T], statedb.Revision], <-chan struct{}) {
	return t.query(txn, q, matchEqual)
}

func (t *packedTable[T]) Prefix(txn statedb.ReadTxn, q statedb.Query[*Row[T]]) iter.Seq2[*Row[T], statedb.Revision] {
	return unwatched(t.PrefixWatch(txn, q))
}

func (t *packedTable[T]) PrefixWatch(
	txn statedb.ReadTxn, q statedb.Query[*Row[T]],
) (iter.Seq2[*Row[T], statedb.Revision], <-chan struct{}) {
	return t.query(txn, q, matchPrefix)
}

func (t *packedTable[T]) LowerBound(
	txn statedb.ReadTxn, q statedb.Query[*Row[T]],
) iter.Seq2[*Row[T], statedb.Revision] {
	return unwatched(t.LowerBoundWatch(txn, q))
}

func (t *packedTable[T]) LowerBoundWatch(
	txn statedb.ReadTxn, q statedb.Query[*Row[T]],
) (iter.Seq2[*Row[T], statedb.Revision], <-chan struct{}) {
	if name, key := parseQuery(q); name == statedb.RevisionIndex {
		v, changed := t.read(txn)
		return t.decode(writtenSince(v.rows.Tree(), max(binary.BigEndian.Uint64(key), 1)-1)), changed
	}
	return t.query(txn, q, matchFrom)
}

func unwatched[S any](rows S, _ <-chan struct{}) S { return rows }

func (t *packedTable[T]) NumObjects(txn statedb.ReadTxn) int {
	return unwatched(t.read(txn)).rows.Tree().Len()
}

func (t *packedTable[T]) Revision(txn statedb.ReadTxn) statedb.Revision {
	return unwatched(t.read(txn)).revision
}

func (t *packedTable[T]) Indexes() []string {
	names := []string{t.primary.Name}
	for _, secondary := range t.indexes {
		names = append(names, secondary.Name)
	}
	slices.Sort(names)
	return names
}

func (t *packedTable[T]) PrimaryIndexer() statedb.Indexer[*Row[T]] { return t.primary }

func (t *packedTable[T]) ToTable() statedb.Table[*Row[T]] { return t }

func (t *packedTable[T]) RegisterInitializer(txn statedb.WriteTxn, name string) func(statedb.WriteTxn) {
	return t.store.RegisterInitializer(txn, name)
}
