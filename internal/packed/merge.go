package packed

import (
	"bytes"
	"cmp"
	"slices"
	"sort"
)

// merger writes a batch into a tree, and copies each affected node once.
type merger[T Tag] struct {
	batch *batch
	tags  []T
	// added counts the keys that are new.
	added  int
	fields [MaxFields][]byte
}

// row is adjacent nodes of one level. bounds are between them, as in a node.
type row[T Tag] struct {
	nodes  []*node[T]
	bounds []string
}

// merge returns the tree with the batch's records, whose tags are in the order of
// their arrival.
func (t Tree[T]) merge(b *batch, tags []T) Tree[T] {
	m := merger[T]{batch: b, tags: tags}
	var top row[T]
	m.into(cmp.Or(t.root, &node[T]{}), b.sorted(), &top)
	for len(top.nodes) > 1 {
		var parents row[T]
		top.group(&parents)
		top = parents
	}
	return Tree[T]{root: top.nodes[0], len: t.len + m.added, width: b.width}
}

// into appends the nodes that replace n to out.
func (m *merger[T]) into(n *node[T], records []pending, out *row[T]) {
	if n.children == nil {
		m.intoPage(n, records, out)
		return
	}
	// Bounds are copied only once a child has split, which most writes avoid.
	children := row[T]{nodes: make([]*node[T], 0, len(n.children))}
	next := 0 // the first child that is not in children yet
	for len(records) > 0 {
		i := n.childFor(m.batch.key(records[0]))
		count := len(records)
		if i < len(n.bounds) {
			count = sort.Search(count, func(r int) bool { return string(m.batch.key(records[r])) >= n.bounds[i] })
		}
		children.nodes = append(children.nodes, n.children[next:i]...)
		at := len(children.nodes)
		replacement := row[T]{nodes: children.nodes}
		m.into(n.children[i], records[:count], &replacement)
		children.nodes = replacement.nodes
		if len(replacement.bounds) > 0 {
			if children.bounds == nil {
				children.bounds = n.bounds
			}
			children.bounds = splice(children.bounds, at, at, replacement.bounds...)
		}
		records = records[count:]
		next = i + 1
	}
	children.nodes = append(children.nodes, n.children[next:]...)
	if children.bounds == nil {
		children.bounds = n.bounds
	}
	children.group(out)
}

// group appends as few parents of equal size as r needs to out.
func (r row[T]) group(out *row[T]) {
	parents := (len(r.nodes) + maxChildren - 1) / maxChildren
	for p := range parents {
		from := len(r.nodes) * p / parents
		to := len(r.nodes) * (p + 1) / parents
		parent := &node[T]{children: r.nodes[from:to], bounds: r.bounds[from : to-1]}
		if parents > 1 { // or one parent would keep the others' old children alive
			parent.children = slices.Clone(parent.children)
			parent.bounds = slices.Clone(parent.bounds)
		}
		for _, child := range parent.children {
			parent.newest = max(parent.newest, child.newest)
		}
		out.nodes = append(out.nodes, parent)
		if p > 0 {
			out.bounds = append(out.bounds, r.bounds[from-1])
		}
	}
}

func (m *merger[T]) intoPage(n *node[T], records []pending, out *row[T]) {
	width := m.batch.width
	if len(records) == 1 {
		page, added := n.putInPage(m.batch.fields(records[0], &m.fields), m.tags[records[0].arrival])
		if added {
			m.added++
		}
		left, bound, right := page.split(width)
		out.nodes = append(out.nodes, left)
		if right != nil {
			out.nodes = append(out.nodes, right)
			out.bounds = append(out.bounds, bound)
		}
		return
	}
	old := NewCursor[T]()
	defer old.Close()
	w := pageWriter[T]{out: out, last: NewCursor[T]()}
	defer w.last.Close()
	w.size = m.pageSize(n, records, old)
	old.open(n, width)
	more := old.next()
	for _, r := range records {
		key := m.batch.key(r)
		for ; more && bytes.Compare(old.Key(), key) < 0; more = old.next() {
			w.add(old.Fields, old.Tag)
		}
		if more && bytes.Equal(old.Key(), key) {
			more = old.next()
		} else {
			m.added++
		}
		w.add(m.batch.fields(r, &m.fields), m.tags[r.arrival])
	}
	for ; more; more = old.next() {
		w.add(old.Fields, old.Tag)
	}
	w.finish()
}

// pageSize returns the number of records in each page that replaces n.
func (m *merger[T]) pageSize(n *node[T], records []pending, c *Cursor[T]) int {
	total := len(n.tags) + len(records)
	if total <= maxRecords {
		return maxRecords
	}
	// Replaced records must not split a page, so count them.
	rest := records
	for c.open(n, m.batch.width); len(rest) > 0 && c.next(); {
		for len(rest) > 0 && bytes.Compare(m.batch.key(rest[0]), c.Key()) < 0 {
			rest = rest[1:]
		}
		if len(rest) > 0 && bytes.Equal(m.batch.key(rest[0]), c.Key()) {
			rest = rest[1:]
			total--
		}
	}
	if len(rest) > 0 && total > maxRecords {
		return maxRecords - maxRecords/8 // The records end the page; see splitPage.
	}
	pages := (total + maxRecords - 1) / maxRecords
	return (total + pages - 1) / pages
}

// pageWriter cuts ascending records into pages.
type pageWriter[T Tag] struct {
	out  *row[T]
	size int
	// last has the previous record, and its buffer the unfinished page.
	last  *Cursor[T]
	tags  [maxRecords]T
	count int
}

func (w *pageWriter[T]) add(fields [][]byte, tag T) {
	if w.count == w.size {
		w.finish()
		w.out.bounds = append(w.out.bounds, string(fields[0]))
	}
	data := &w.last.buffers.edits
	if w.count == 0 {
		w.last.open(nil, len(fields))
		*data = (*data)[:0]
	}
	*data = appendRecord(*data, w.last.Fields, fields)
	for i, field := range fields {
		w.last.Fields[i] = append(w.last.Fields[i][:0], field...)
	}
	w.tags[w.count] = tag
	w.count++
}

func (w *pageWriter[T]) finish() {
	page := &node[T]{data: slices.Clone(w.last.buffers.edits), tags: slices.Clone(w.tags[:w.count])}
	for _, tag := range page.tags {
		page.newest = max(page.newest, tag.Revision())
	}
	w.out.nodes = append(w.out.nodes, page)
	w.count = 0
}
