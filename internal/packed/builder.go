package packed

import (
	"bytes"
	"slices"
)

// Builder makes a tree from records in ascending key order. It is many times
// faster than Put, and fills every page. The zero value is ready to use.
type Builder[T Tag] struct {
	pages  []*node[T]
	bounds []string
	len    int

	// data and tags are the unfinished page, and last is the latest record.
	data []byte
	tags []T
	last [][]byte
}

// Add appends a record. It returns false, and does nothing, unless the key is
// above all earlier ones.
func (b *Builder[T]) Add(fields [][]byte, tag T) bool {
	if b.len > 0 && bytes.Compare(fields[0], b.last[0]) <= 0 {
		return false
	}
	if len(b.tags) == maxRecords {
		b.pages = append(b.pages, b.page())
		b.bounds = append(b.bounds, string(fields[0]))
		b.data = b.data[:0]
		b.tags = b.tags[:0]
	}
	previous := b.last
	if len(b.tags) == 0 {
		previous = nil
	}
	b.data = appendRecord(b.data, previous, fields)
	b.tags = append(b.tags, tag)
	b.len++
	if b.last == nil {
		b.last = make([][]byte, len(fields))
	}
	for i, field := range fields {
		b.last[i] = append(b.last[i][:0], field...)
	}
	return true
}

func (b *Builder[T]) page() *node[T] {
	page := &node[T]{data: slices.Clone(b.data), tags: slices.Clone(b.tags)}
	for _, tag := range b.tags {
		page.newest = max(page.newest, tag.Revision())
	}
	return page
}

// Tree returns the records that have been added.
func (b *Builder[T]) Tree() Tree[T] {
	if b.len == 0 {
		return Tree[T]{}
	}
	level := append(slices.Clone(b.pages), b.page())
	bounds := b.bounds
	for len(level) > 1 {
		var parents []*node[T]
		var between []string
		for from := 0; from < len(level); from += maxChildren {
			to := min(from+maxChildren, len(level))
			parent := &node[T]{children: slices.Clone(level[from:to]), bounds: slices.Clone(bounds[from : to-1])}
			for _, child := range parent.children {
				parent.newest = max(parent.newest, child.newest)
			}
			parents = append(parents, parent)
			if to < len(level) {
				between = append(between, bounds[to-1])
			}
		}
		level = parents
		bounds = between
	}
	return Tree[T]{root: level[0], len: b.len, width: len(b.last)}
}
