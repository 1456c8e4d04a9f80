package datapath

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/cilium/ebpf"
)

// kernelMap is the part of *ebpf.Map that a table uses, so that tests can
// inject failures.
type kernelMap interface {
	Lookup(key, valueOut any) error
	Put(key, value any) error
	BatchUpdate(keys, values any, opts *ebpf.BatchOptions) (int, error)
	Delete(key any) error
	LookupAndDelete(key, valueOut any) error
	Iterate() *ebpf.MapIterator
	BatchLookup(cursor *ebpf.MapBatchCursor, keysOut, valuesOut any, opts *ebpf.BatchOptions) (int, error)
	MaxEntries() uint32
	Info() (*ebpf.MapInfo, error)
	String() string
}

// rawTable is the part of a table that does not depend on its types. Keys and
// values are passed as pointers.
type rawTable struct {
	m kernelMap
	// writes counts the changes made through this table.
	writes atomic.Uint64
	// rejected counts the writes that have found the map full.
	rejected atomic.Uint64
	// full is reused, because getting the name is slow and many writes may fail.
	full atomic.Pointer[FullError]
}

func (t *rawTable) get(key, valueOut any) (ok bool, err error) {
	err = t.m.Lookup(key, valueOut)
	if errors.Is(err, ebpf.ErrKeyNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("reading map %s: %w", t.name(), err)
	}
	return true, nil
}

func (t *rawTable) write(key, value any) error {
	if err := t.m.Put(key, value); isFull(err) {
		t.rejected.Add(1)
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

func (t *rawTable) del(key any) error {
	err := t.m.Delete(key)
	if errors.Is(err, ebpf.ErrKeyNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("deleting from map %s: %w", t.name(), err)
	}
	t.writes.Add(1)
	return nil
}

// iterate returns a function that reads the next entry. It returns false at the
// end, or after setting *err.
func (t *rawTable) iterate(keyOut, valueOut any, err *error) (next func() bool) {
	if l, lazy := t.m.(*lazyMap); lazy {
		if m, e := l.open(); m == nil {
			*err = errors.Join(*err, e)
			return func() bool { return false }
		}
	}

	it := t.m.Iterate()
	return func() bool {
		if it.Next(keyOut, valueOut) {
			return true
		}
		if e := it.Err(); e != nil {
			*err = fmt.Errorf("listing map %s: %w", t.name(), e)
		}
		return false
	}
}

// scanBatch is the number of entries that a scan reads per system call.
const scanBatch = 1024

// scan reads batches into the slices keys and values, and yields the index of
// each entry. It sets *err if that fails.
func (t *rawTable) scan(keys, values any, err *error, yield func(i int) bool) {
	var cursor ebpf.MapBatchCursor
	for last := false; !last; {
		n, e := t.m.BatchLookup(&cursor, keys, values, nil)
		last = errors.Is(e, ebpf.ErrKeyNotExist)
		if e != nil && !last {
			*err = fmt.Errorf("listing map %s: %w", t.name(), e)
			return
		}
		for i := range n {
			if !yield(i) {
				return
			}
		}
	}
}

// count counts the entries, with keys and values as the buffers of a scan.
func (t *rawTable) count(keys, values any) (u Usage, err error) {
	u.Capacity = int(t.m.MaxEntries())
	t.scan(keys, values, &err, func(int) bool {
		u.Used++
		return u.Used < u.Capacity // A concurrent deletion restarts the scan of a trie.
	})
	return u, err
}

// name returns the map's name for errors. The kernel truncates it to 15 bytes.
func (t *rawTable) name() string {
	if info, err := t.m.Info(); err == nil {
		return info.Name
	}
	return t.m.String()
}
