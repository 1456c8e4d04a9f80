package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"path/filepath"
	"strconv"

	"github.com/cilium/ebpf"
)

// connEntries reads a connection table across its segments. It opens extensions
// for each use, because the agent adds and removes them.
type connEntries[K, V comparable] struct {
	// first may lack its map, which is then opened like an extension if it exists.
	first table[K, V]
	// dir is the path of connDir.
	dir, extensions string
}

func extensionName(extensions string, segment int) string { return extensions + strconv.Itoa(segment) }

// segments yields the table's maps, which are valid during their iteration.
func (e *connEntries[K, V]) segments(writable bool, err *error) iter.Seq[*table[K, V]] {
	return func(yield func(*table[K, V]) bool) {
		segment := 0
		more := true
		if e.first.m != nil {
			segment = 1
			more = yield(&e.first)
		}

		for ; more && segment < connSegments; segment++ {
			path := filepath.Join(e.dir, extensionName(e.extensions, segment))
			m, failed := ebpf.LoadPinnedMap(path, &ebpf.LoadPinOptions{ReadOnly: !writable})
			if segment == 0 && errors.Is(failed, fs.ErrNotExist) {
				continue
			}
			if failed != nil {
				if !errors.Is(failed, fs.ErrNotExist) {
					*err = fmt.Errorf("open map %s: %w", path, failed)
				}
				return
			}
			more = yield(&table[K, V]{m: m})
			_ = m.Close()
		}
	}
}

func (e *connEntries[K, V]) get(key K) (value V, ok bool, err error) {
	for t := range e.segments(false, &err) {
		value, ok, err = t.get(key)
		if ok || err != nil {
			break
		}
	}
	return value, ok, err
}

// replace overwrites an entry if it exists.
func (e *connEntries[K, V]) replace(key K, value V) (err error) {
	for t := range e.segments(true, &err) {
		if _, ok, _ := t.get(key); ok {
			return t.write(key, value)
		}
	}
	return err
}

func (e *connEntries[K, V]) del(key K) (err error) {
	for t := range e.segments(true, &err) {
		err = errors.Join(err, t.del(key))
	}
	return err
}

// scan iterates over all entries, and sets *err if that fails.
func (e *connEntries[K, V]) scan(err *error) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for t := range e.segments(false, err) {
			for key, value := range t.scan(err) {
				if !yield(key, value) {
					return
				}
			}
		}
	}
}
