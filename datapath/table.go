package datapath

import (
	"errors"
	"fmt"
	"iter"
	"sync/atomic"

	"github.com/cilium/ebpf"
)

// kernelMap is what a table needs of an *ebpf.Map. Tests have one that fails.
type kernelMap interface {
	Lookup(key, valueOut any) error
	Put(key, value any) error
	Delete(key any) error
	Iterate() *ebpf.MapIterator
	BatchLookup(cursor *ebpf.MapBatchCursor, keysOut, valuesOut any, opts *ebpf.BatchOptions) (int, error)
	MaxEntries() uint32
	Info() (*ebpf.MapInfo, error)
	String() string
}

// table is a map in the kernel with typed keys and values. It reads before it
// writes, so that what is there already is not written again.
type table[K, V comparable] struct {
	m kernelMap
	// writes counts the changes made through this table.
	writes atomic.Uint64
	// full is reused, because getting the name is slow and many writes may fail.
	full atomic.Pointer[FullError]
}

func (t *table[K, V]) get(key K) (value V, ok bool, err error) {
	err = t.m.Lookup(&key, &value)
	if errors.Is(err, ebpf.ErrKeyNotExist) {
		return value, false, nil
	}
	if err != nil {
		return value, false, fmt.Errorf("reading map %s: %w", t.name(), err)
	}
	return value, true, nil
}

// put makes key have value; equal values are not written.
func (t *table[K, V]) put(key K, value V) error {
	old, ok, err := t.get(key)
	if err != nil {
		return err
	}
	if ok && old == value {
		return nil
	}
	return t.write(key, value)
}

// write is put without a look, which in a map of prefixes may find a wider one.
func (t *table[K, V]) write(key K, value V) error {
	if err := t.m.Put(&key, &value); isFull(err) {
		if t.full.Load() == nil {
			t.full.Store(&FullError{Map: t.name(), Capacity: int(t.m.MaxEntries()), cause: err})
		}
		return t.full.Load()
	} else if err != nil {
		return fmt.Errorf("writing map %s: %w", t.name(), err)
	}
	t.writes.Add(1)
	return nil
}

// del removes key; a key that isn't there is no error.
func (t *table[K, V]) del(key K) error {
	err := t.m.Delete(&key)
	if errors.Is(err, ebpf.ErrKeyNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("deleting from map %s: %w", t.name(), err)
	}
	t.writes.Add(1)
	return nil
}

// all iterates over the map as it is. The map must not be written by others meanwhile,
// or entries are seen twice or not at all; *err tells after the loop whether it went through.
func (t *table[K, V]) all(err *error) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		var key K
		var value V
		it := t.m.Iterate()
		for it.Next(&key, &value) {
			if !yield(key, value) {
				return
			}
		}
		if e := it.Err(); e != nil {
			*err = fmt.Errorf("listing map %s: %w", t.name(), e)
		}
	}
}

// scan is all for a large map. It needs one system call per thousand entries
// instead of two per entry.
func (t *table[K, V]) scan(err *error) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		const batch = 1024
		var cursor ebpf.MapBatchCursor
		keys, values := make([]K, batch), make([]V, batch)
		for last := false; !last; {
			n, e := t.m.BatchLookup(&cursor, keys, values, nil)
			if last = errors.Is(e, ebpf.ErrKeyNotExist); e != nil && !last {
				*err = fmt.Errorf("listing map %s: %w", t.name(), e)
				return
			}
			for i := range n {
				if !yield(keys[i], values[i]) {
					return
				}
			}
		}
	}
}

// name is for errors; the kernel keeps 15 bytes of it.
func (t *table[K, V]) name() string {
	if info, err := t.m.Info(); err == nil {
		return info.Name
	}
	return t.m.String()
}
