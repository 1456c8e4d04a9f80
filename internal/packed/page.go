package packed

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"slices"
	"sync"
)

// In a page, each record is a list of edits to the record before it; the first
// one edits a record of empty fields. All numbers are varints:
//
//	record = mask, then one edit for each bit that is set
//	edit   = bytes to keep at the start, bytes to keep at the end,
//	         length of the new middle, the new middle

// MaxFields is the number of bits in a record's mask.
const MaxFields = 64

// Cursor is a position in a tree, with the record there. It reuses its buffers:
// Fields is valid until the cursor moves.
type Cursor[T Tag] struct {
	Fields [][]byte
	Tag    T
	// Changed has a bit for each field that may have changed since the caller
	// last cleared it.
	Changed uint64

	page *node[T]
	// read records of the page have been decoded, which end at offset.
	read, offset int
	buffers      *buffers
}

// buffers are pooled, because a cursor needs an allocation for every field.
type buffers struct {
	fields     [MaxFields][]byte
	edits, key []byte
}

var pool = sync.Pool{New: func() any { return new(buffers) }}

// NewCursor returns a cursor that is nowhere yet. Close it after use.
func NewCursor[T Tag]() *Cursor[T] { return &Cursor[T]{buffers: pool.Get().(*buffers)} }

// Close releases the cursor's buffers.
func (c *Cursor[T]) Close() {
	pool.Put(c.buffers)
	*c = Cursor[T]{}
}

// Key returns the record's first field.
func (c *Cursor[T]) Key() []byte { return c.Fields[0] }

// open moves the cursor before the first record of a page.
func (c *Cursor[T]) open(page *node[T], width int) {
	c.page = page
	c.read = 0
	c.offset = 0
	c.Changed = 1<<width - 1
	c.Fields = c.buffers.fields[:width]
	for i := range c.Fields {
		c.Fields[i] = c.Fields[i][:0]
	}
}

// next moves to the page's next record, if it has one.
func (c *Cursor[T]) next() bool {
	if c.read == len(c.page.tags) {
		return false
	}
	mask := c.number()
	c.Changed |= mask
	for ; mask != 0; mask &= mask - 1 {
		field := &c.Fields[bits.TrailingZeros64(mask)]
		head, tail, middle := c.edit()
		if old, size := *field, head+len(middle)+tail; size != len(old) {
			if size > cap(old) {
				*field = slices.Grow(old, size-len(old))
			}
			*field = (*field)[:size] // Setting only the length needs no write barrier.
			copy((*field)[size-tail:], old[len(old)-tail:])
		}
		copy((*field)[head:], middle)
	}
	c.Tag = c.page.tags[c.read]
	c.read++
	return true
}

func (c *Cursor[T]) edit() (head, tail int, middle []byte) {
	var n int
	if b := c.page.data[c.offset:][:3]; b[0]|b[1]|b[2] < 0x80 { // one byte each
		head = int(b[0])
		tail = int(b[1])
		n = int(b[2])
		c.offset += 3
	} else {
		head, tail, n = int(c.number()), int(c.number()), int(c.number())
	}
	c.offset += n
	return head, tail, c.page.data[c.offset-n : c.offset]
}

func (c *Cursor[T]) number() uint64 {
	v, n := binary.Uvarint(c.page.data[c.offset:])
	c.offset += n
	return v
}

// moveTo moves to a page's record by its index.
func (c *Cursor[T]) moveTo(page *node[T], index, width int) *Cursor[T] {
	if c.page != page || c.read > index+1 {
		c.open(page, width)
	}
	for c.read <= index {
		c.next()
	}
	return c
}

// stopBefore moves to the page's last record with a lower key, or before its
// first. It reports whether the next record has the key.
func (c *Cursor[T]) stopBefore(page *node[T], key []byte, width int) (found bool) {
	for c.open(page, width); c.read < len(page.tags); c.next() {
		// Keys are unique, so a record edits its key unless it is the first and
		// has an empty one.
		start := c.offset
		nextKey := c.buffers.key[:0]
		if old := c.Key(); c.number()&1 != 0 {
			head, tail, middle := c.edit()
			nextKey = append(append(append(nextKey, old[:head]...), middle...), old[len(old)-tail:]...)
		}
		c.offset = start
		c.buffers.key = nextKey
		if order := bytes.Compare(nextKey, key); order >= 0 {
			return order == 0
		}
	}
	return false
}

var emptyFields [MaxFields][]byte

// appendRecord appends the edits that turn previous into fields. A nil previous
// stands for empty fields.
func appendRecord(data []byte, previous, fields [][]byte) []byte {
	if previous == nil {
		previous = emptyFields[:]
	}
	var mask uint64
	for i, field := range fields {
		if !bytes.Equal(previous[i], field) {
			mask |= 1 << i
		}
	}
	data = binary.AppendUvarint(data, mask)
	for ; mask != 0; mask &= mask - 1 {
		i := bits.TrailingZeros64(mask)
		old := previous[i]
		field := fields[i]
		head := commonPrefix(old, field)
		tail := 0
		most := min(len(old), len(field))
		for head+tail < most && old[len(old)-1-tail] == field[len(field)-1-tail] {
			tail++
		}
		middle := field[head : len(field)-tail]
		for _, n := range [...]int{head, tail, len(middle)} {
			data = binary.AppendUvarint(data, uint64(n))
		}
		data = append(data, middle...)
	}
	return data
}

// commonPrefix returns the number of leading bytes that a and b share.
func commonPrefix(a, b []byte) (n int) {
	most := min(len(a), len(b))
	for ; n+8 <= most; n += 8 {
		if diff := binary.LittleEndian.Uint64(a[n:]) ^ binary.LittleEndian.Uint64(b[n:]); diff != 0 {
			return n + bits.TrailingZeros64(diff)/8
		}
	}
	for n < most && a[n] == b[n] {
		n++
	}
	return n
}

// putInPage encodes only the record and the one after it anew.
func (n *node[T]) putInPage(fields [][]byte, tag T) (_ *node[T], added bool) {
	c := NewCursor[T]()
	defer c.Close()
	found := c.stopBefore(n, fields[0], len(fields))
	index := c.read
	start := c.offset
	edits := appendRecord(c.buffers.edits[:0], c.Fields, fields)
	if found {
		c.next()
	}
	page := &node[T]{tags: splice(n.tags, index, c.read, tag), newest: max(n.newest, tag.Revision())}
	page.appended = !c.next()
	if !page.appended {
		edits = appendRecord(edits, fields, c.Fields)
	}
	page.data = splice(n.data, start, c.offset, edits...)
	c.buffers.edits = edits
	return page, !found
}

func (n *node[T]) deleteInPage(key []byte, width int) *node[T] {
	c := NewCursor[T]()
	defer c.Close()
	if !c.stopBefore(n, key, width) {
		return n
	}
	if len(n.tags) == 1 {
		return nil
	}
	page := &node[T]{tags: splice(n.tags, c.read, c.read+1), newest: n.newest}
	if c.read == len(page.tags) {
		page.data = slices.Clone(n.data[:c.offset])
		return page
	}
	after := NewCursor[T]().moveTo(n, c.read+1, width)
	defer after.Close()
	c.buffers.edits = appendRecord(c.buffers.edits[:0], c.Fields, after.Fields)
	page.data = splice(n.data, c.offset, after.offset, c.buffers.edits...)
	return page
}

// splitPage halves a page. If the new record is its last, more are likely to
// follow in ascending order, so the left page is kept nearly full.
func (n *node[T]) splitPage(width int) (left *node[T], bound string, right *node[T]) {
	half := len(n.tags) / 2
	if n.appended {
		half = len(n.tags) - maxRecords/8
	}
	c := NewCursor[T]().moveTo(n, half-1, width)
	defer c.Close()
	left = &node[T]{data: slices.Clone(n.data[:c.offset]), tags: slices.Clone(n.tags[:half]), newest: n.newest}
	c.next()
	c.buffers.edits = appendRecord(c.buffers.edits[:0], nil, c.Fields)
	right = &node[T]{data: splice(n.data, 0, c.offset, c.buffers.edits...), tags: slices.Clone(n.tags[half:]), newest: n.newest}
	return left, string(c.Key()), right
}

func mergePages[T Tag](left, right *node[T], width int) *node[T] {
	last := NewCursor[T]().moveTo(left, len(left.tags)-1, width)
	first := NewCursor[T]().moveTo(right, 0, width)
	defer last.Close()
	defer first.Close()
	return &node[T]{
		data:   slices.Concat(left.data, appendRecord(nil, last.Fields, first.Fields), right.data[first.offset:]),
		tags:   slices.Concat(left.tags, right.tags),
		newest: max(left.newest, right.newest),
	}
}
