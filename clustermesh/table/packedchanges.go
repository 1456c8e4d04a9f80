package table

import (
	"iter"
	"math"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/cilium/statedb"

	"causeway/internal/packed"
)

// changeReaders tracks how far each change iterator of a packed table has read,
// so that deleted rows are kept until all have reported them.
type changeReaders struct {
	mu        sync.Mutex
	positions map[*atomic.Uint64]struct{}
}

func (r *changeReaders) add(position *atomic.Uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.positions == nil {
		r.positions = map[*atomic.Uint64]struct{}{}
	}
	r.positions[position] = struct{}{}
}

func (r *changeReaders) remove(position *atomic.Uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.positions, position)
}

// oldest returns the revision up to which no iterator needs deletions.
func (r *changeReaders) oldest() statedb.Revision {
	r.mu.Lock()
	defer r.mu.Unlock()
	oldest := uint64(math.MaxUint64 - 1)
	for position := range r.positions {
		oldest = min(oldest, position.Load())
	}
	return oldest
}

// pruneDeleted drops the deletions up to a revision. If some must stay, it waits
// until their number has doubled, which keeps the cost per deletion constant.
func (v *packedRows) pruneDeleted(upTo statedb.Revision) {
	if v.deleted.Newest() > upTo && v.deleted.Len() <= 2*v.prunedLen {
		return
	}
	var remaining packed.Tree[*cell]
	for c := range writtenSince(v.deleted, upTo) {
		remaining = remaining.Put(c.Fields, c.Tag)
	}
	v.deleted, v.prunedLen = remaining, remaining.Len()
}

// writtenSince iterates in revision order over the rows written after a revision.
func writtenSince(rows packed.Tree[*cell], revision statedb.Revision) iter.Seq[*packed.Cursor[*cell]] {
	return func(yield func(*packed.Cursor[*cell]) bool) {
		c := packed.NewCursor[*cell]()
		recent := rows.Since(revision)
		defer c.Close()
		for _, ok := recent.Peek(); ok; _, ok = recent.Peek() {
			if !yield(recent.Pop(c)) {
				return
			}
		}
	}
}

// packedChanges is a statedb.ChangeIterator.
type packedChanges[T any] struct {
	table *packedTable[T]
	// written and deleted are the revisions up to which the iterator has reported
	// each kind of change. They differ until it has reported the initial rows.
	written statedb.Revision
	deleted *atomic.Uint64
	// decoder is kept, because consecutive changes share most of their strings.
	decoder decoder[T]
	// shared, if not nil, is the Row of every change; see reuseRow.
	shared *Row[T]
}

func (t *packedTable[T]) Changes(txn statedb.WriteTxn) (statedb.ChangeIterator[*Row[T]], error) {
	changes := &packedChanges[T]{table: t, deleted: new(atomic.Uint64), decoder: decoder[T]{codec: t.codec}}
	changes.deleted.Store(t.Revision(txn))
	t.readers.add(changes.deleted)
	runtime.AddCleanup(changes, t.readers.remove, changes.deleted)
	return changes, nil
}

var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// Next returns the changes in the order in which they were made. As in StateDB,
// the channel is closed already if there are any: the caller may stop early.
func (p *packedChanges[T]) Next(
	txn statedb.ReadTxn,
) (iter.Seq2[statedb.Change[*Row[T]], statedb.Revision], <-chan struct{}) {
	v, changed := p.table.read(txn)
	if v.revision <= p.written {
		return func(func(statedb.Change[*Row[T]], statedb.Revision) bool) {}, changed
	}
	return func(yield func(statedb.Change[*Row[T]], statedb.Revision) bool) {
		written := v.rows.Tree().Since(p.written)
		deleted := v.deleted.Since(p.deleted.Load())
		c := packed.NewCursor[*cell]()
		defer c.Close()
		for {
			w, anyWritten := written.Peek()
			gone, anyDeleted := deleted.Peek()
			var change statedb.Change[*Row[T]]
			switch {
			case anyDeleted && (!anyWritten || gone < w):
				change = statedb.Change[*Row[T]]{Object: p.row(deleted.Pop(c)), Revision: gone, Deleted: true}
			case anyWritten:
				change = statedb.Change[*Row[T]]{Object: p.row(written.Pop(c)), Revision: w}
			default:
				p.advance(v.revision)
				return
			}
			p.advance(change.Revision)
			if !yield(change, change.Revision) {
				return
			}
		}
	}, closedChannel
}

func (p *packedChanges[T]) row(c *packed.Cursor[*cell]) *Row[T] {
	if p.shared == nil {
		return p.decoder.row(c)
	}
	p.shared.Object = *p.decoder.object(c)
	p.shared.cell = c.Tag
	return p.shared
}

// reuseRow makes each change's Row valid only until the next change.
func (p *packedChanges[T]) reuseRow() { p.shared = new(Row[T]) }

// skipExisting omits the rows that existed when the iterator was created. Call it
// before Next.
func (p *packedChanges[T]) skipExisting() { p.written = p.deleted.Load() }

func (p *packedChanges[T]) advance(revision statedb.Revision) {
	p.written = max(p.written, revision)
	if revision > p.deleted.Load() {
		p.deleted.Store(revision)
	}
}

func (p *packedChanges[T]) Close() { p.table.readers.remove(p.deleted) }
