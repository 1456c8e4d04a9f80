package datapath

import (
	"errors"
	"fmt"
	"iter"

	"github.com/cilium/ebpf"
)

// table is a BPF map with typed keys and values. Each of its methods is compiled
// for some forty pairs of types, and again in importers. So the logic is in
// rawTable, and operations that few maps need are functions.
type table[K, V comparable] rawTable

func (t *table[K, V]) get(key K) (value V, ok bool, err error) {
	ok, err = (*rawTable)(t).get(&key, &value)
	return value, ok, err
}

// put sets key to value. It reads first, and skips the write if nothing changes.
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

// write is put without the read, which in an LPM trie may match a shorter prefix.
func (t *table[K, V]) write(key K, value V) error {
	return (*rawTable)(t).write(&key, &value)
}

// writeAll is write for many entries, with one system call. If it fails, some
// may have been written.
func writeAll[K, V comparable](t *table[K, V], keys []K, values []V) error {
	if len(keys) > 1 {
		if _, err := t.m.BatchUpdate(keys, values, nil); err == nil {
			t.writes.Add(uint64(len(keys)))
			return nil
		}
	}

	// Single writes tell a full map from other errors.
	for i, key := range keys {
		if err := t.write(key, values[i]); err != nil {
			return err
		}
	}
	return nil
}

// del removes key if it exists.
func (t *table[K, V]) del(key K) error {
	return (*rawTable)(t).del(&key)
}

// removeIf removes an entry if it is stale, and reports whether it is gone. It puts
// back one that another writer has renewed at the last moment.
func removeIf[K, V comparable](t *table[K, V], key K, stale func(V) bool) (gone bool, err error) {
	value, ok, err := t.get(key)
	if !ok || !stale(value) {
		return !ok && err == nil, err
	}
	if err := t.m.LookupAndDelete(&key, &value); errors.Is(err, ebpf.ErrKeyNotExist) {
		return true, nil
	} else if err != nil {
		return false, fmt.Errorf("deleting from map %s: %w", (*rawTable)(t).name(), err)
	}
	if !stale(value) {
		return false, t.write(key, value)
	}
	t.writes.Add(1)
	return true, nil
}

// all iterates over the map, and sets *err if that fails. Concurrent writes can
// make it repeat or miss entries.
func (t *table[K, V]) all(err *error) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		var key K
		var value V
		for next := (*rawTable)(t).iterate(&key, &value, err); next(); {
			if !yield(key, value) {
				return
			}
		}
	}
}

// scan is like all, for large maps. It needs one system call per thousand
// entries instead of two per entry.
func (t *table[K, V]) scan(err *error) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		keys := make([]K, scanBatch)
		values := make([]V, scanBatch)
		(*rawTable)(t).scan(keys, values, err, func(i int) bool {
			return yield(keys[i], values[i])
		})
	}
}

// usage counts the entries. The result is zero for a lazy map that does not exist.
func (t *table[K, V]) usage() (u Usage, err error) {
	if t.m.MaxEntries() == 0 {
		return u, nil
	}
	return (*rawTable)(t).count(make([]K, scanBatch), make([]V, scanBatch))
}

func (t *table[K, V]) counters() (writes, rejected uint64) { return t.writes.Load(), t.rejected.Load() }
