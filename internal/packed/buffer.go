package packed

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
)

// maxBuffered is the number of records at which a Buffer merges them. It also
// bounds the memory of a Buffer that nobody scans.
const maxBuffered = 1024

const buckets = 2 * maxBuffered

// Buffer is a [Tree] with deferred writes. [Tree.Put] decodes and copies a page,
// and copies the path to it, for every record. A Buffer collects records until
// the tree is needed, and then does that once per page.
//
// Get and Tree may be called concurrently, but not while Put or Delete runs.
type Buffer[T Tag] struct {
	// dirty is true while batch is not nil. Otherwise tree can be read without mu.
	dirty atomic.Bool
	mu    sync.Mutex
	tree  Tree[T]
	batch *batch
	// tags has those of the batch's records, in the order of their arrival.
	tags []T
}

// NewBuffer returns a Buffer that starts with the tree's records.
func NewBuffer[T Tag](tree Tree[T]) *Buffer[T] { return &Buffer[T]{tree: tree} }

// batch holds records that are not in the tree yet. It has few pointers and is
// pooled, so that it costs the garbage collector little.
type batch struct {
	// data has each record's fields, each preceded by its length.
	data    []byte
	records []pending
	width   int
	// latest is a hash table with each bucket's last record, counted from 1. It
	// covers the first indexed records, because some buffers never see a Get.
	latest  [buckets]int16
	indexed int
	// absent is a range of keys that the tree lacks. Bulk loads look up many
	// adjacent keys before they write them.
	absent gap
	// searches counts the calls of lacks.
	searches int
}

// pending locates a record in batch.data.
type pending struct {
	start, keyStart, keyEnd int
	// arrival counts from 0. previous is the record before it in the same bucket,
	// or -1.
	arrival, previous int32
}

var (
	batches = sync.Pool{New: func() any { return new(batch) }}
	keySeed = maphash.MakeSeed()
)

// Put inserts a record, or replaces the one with its key. It copies the fields.
func (b *Buffer[T]) Put(fields [][]byte, tag T) {
	if b.batch == nil {
		b.batch = batches.Get().(*batch)
		b.dirty.Store(true)
	}
	b.batch.add(fields)
	b.tags = append(b.tags, tag)
	if len(b.tags) == maxBuffered {
		tags := b.tags
		b.Tree()
		b.tags = tags[:0] // More are likely to follow.
	}
}

// Delete removes the record with the key, if there is one.
func (b *Buffer[T]) Delete(key []byte) { b.tree = b.Tree().Delete(key) }

// Tree returns a snapshot with all writes so far.
func (b *Buffer[T]) Tree() Tree[T] {
	if !b.dirty.Load() {
		return b.tree
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.batch != nil {
		b.tree = b.tree.merge(b.batch, b.tags)
		b.batch.release()
		b.batch = nil
		b.tags = nil
		b.dirty.Store(false)
	}
	return b.tree
}

// TreeFor returns a snapshot that is up to date for the keys with a prefix. A bulk
// load that checks for each group of keys before it writes them thus keeps its
// batch.
func (b *Buffer[T]) TreeFor(prefix []byte) Tree[T] {
	if !b.dirty.Load() {
		return b.tree
	}
	b.mu.Lock()
	tree := b.tree
	current := b.batch == nil || b.batch.lacks(prefix)
	b.mu.Unlock()
	if current {
		return tree
	}
	return b.Tree()
}

// lacks returns true only if no key has the prefix. It gives up once the searches
// have cost about as much as a merge.
func (b *batch) lacks(prefix []byte) bool {
	const maxSearches = 64
	b.searches++
	return b.searches <= maxSearches &&
		!slices.ContainsFunc(b.records, func(r pending) bool { return bytes.HasPrefix(b.key(r), prefix) })
}

// Get is like [Tree.Get], and merges nothing.
func (b *Buffer[T]) Get(c *Cursor[T], key []byte) bool {
	if !b.dirty.Load() {
		return b.tree.Get(c, key)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.batch == nil {
		return b.tree.Get(c, key)
	}
	if r, ok := b.batch.find(key); ok {
		c.open(nil, b.batch.width)
		c.Tag = b.tags[r.arrival]
		var fields [MaxFields][]byte
		for i, field := range b.batch.fields(r, &fields) {
			c.Fields[i] = append(c.Fields[i], field...)
		}
		return true
	}
	return !b.batch.absent.contains(key) && b.tree.getOrGap(c, key, &b.batch.absent)
}

func (b *batch) add(fields [][]byte) {
	r := pending{start: len(b.data), arrival: int32(len(b.records))}
	for i, field := range fields {
		b.data = append(binary.AppendUvarint(b.data, uint64(len(field))), field...)
		if i == 0 {
			r.keyStart = len(b.data) - len(field)
			r.keyEnd = len(b.data)
		}
	}
	b.records = append(b.records, r)
	b.width = len(fields)
}

func (b *batch) key(r pending) []byte { return b.data[r.keyStart:r.keyEnd] }

// fields returns a record's fields, which point into the batch.
func (b *batch) fields(r pending, into *[MaxFields][]byte) [][]byte {
	data := b.data[r.start:]
	for i := range b.width {
		length, n := binary.Uvarint(data)
		into[i] = data[n:][:length]
		data = data[n:][length:]
	}
	return into[:b.width]
}

// find returns the last record with a key.
func (b *batch) find(key []byte) (pending, bool) {
	for ; b.indexed < len(b.records); b.indexed++ {
		r := &b.records[b.indexed]
		hash := maphash.Bytes(keySeed, b.key(*r)) % buckets
		r.previous = int32(b.latest[hash]) - 1
		b.latest[hash] = int16(r.arrival + 1)
	}
	for i := int32(b.latest[maphash.Bytes(keySeed, key)%buckets]) - 1; i >= 0; i = b.records[i].previous {
		if bytes.Equal(b.key(b.records[i]), key) {
			return b.records[i], true
		}
	}
	return pending{}, false
}

// sorted returns the last record of each key, in key order. After it, find no
// longer works.
func (b *batch) sorted() []pending {
	slices.SortFunc(b.records, func(x, y pending) int {
		if order := bytes.Compare(b.key(x), b.key(y)); order != 0 {
			return order
		}
		return cmp.Compare(y.arrival, x.arrival)
	})
	return slices.CompactFunc(b.records, func(x, y pending) bool { return bytes.Equal(b.key(x), b.key(y)) })
}

func (b *batch) release() {
	if b.indexed > 0 {
		clear(b.latest[:])
	}
	b.searches = 0
	b.data = b.data[:0]
	b.records = b.records[:0]
	b.indexed = 0
	b.absent.known = false
	batches.Put(b)
}

// gap is the keys between two others, which are not part of it.
type gap struct {
	known     bool
	low, high []byte
	// last is true if there is no upper limit.
	last bool
}

func (g *gap) contains(key []byte) bool {
	return g.known && bytes.Compare(g.low, key) < 0 && (g.last || bytes.Compare(key, g.high) < 0)
}

// getOrGap is like Get. If the key is missing, it sets g to the keys around it
// that are missing too.
func (t Tree[T]) getOrGap(c *Cursor[T], key []byte, g *gap) bool {
	n := t.root
	high := ""
	last := true
	if n == nil {
		return false
	}
	for n.children != nil {
		i := n.childFor(key)
		if i < len(n.bounds) {
			high = n.bounds[i]
			last = false
		}
		n = n.children[i]
	}
	if c.stopBefore(n, key, t.width) {
		return c.next()
	}
	low := key
	if c.read > 0 {
		low = c.Key()
	}
	g.known = true
	g.low = append(g.low[:0], low...)
	g.high = append(g.high[:0], high...)
	g.last = last
	if c.next() {
		g.high = append(g.high[:0], c.Key()...)
		g.last = false
	}
	return false
}
