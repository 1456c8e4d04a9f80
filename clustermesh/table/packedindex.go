package table

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"

	"github.com/cilium/statedb"
	"github.com/cilium/statedb/index"

	"causeway/internal/packed"
)

// indexKey relies on indexed values being names, which have no zero byte.
func indexKey(value []byte, primary string) []byte {
	return appendIndexKey(make([]byte, 0, len(value)+1+len(primary)), value, primary)
}

func appendIndexKey(key, value []byte, primary string) []byte {
	return append(append(append(key, value...), 0), primary...)
}

// entryScratch is the memory of an index entry: its key and its row's digest.
type entryScratch struct {
	fields [2][]byte
}

func primaryKey(indexKey []byte) []byte { return indexKey[bytes.IndexByte(indexKey, 0)+1:] }

// entries iterates over the matching entries of a secondary index.
func (t *packedTable[T]) entries(
	v *packedRows, name string, key []byte, m match,
) iter.Seq[*packed.Cursor[packed.NoTag]] {
	i := slices.IndexFunc(t.indexes, func(index statedb.Index[*Row[T], string]) bool { return index.Name == name })
	if i < 0 {
		panic("table " + t.Name() + " has no index " + name) // as in StateDB
	}
	if m == matchEqual {
		key = indexKey(key, "")
		m = matchPrefix
	}
	if m == matchPrefix {
		return v.indexes[i].TreeFor(key).Prefix(key)
	}
	return search(v.indexes[i].Tree(), key, m)
}

// hasEntries reports whether a secondary index has a value. Unlike a query, it does
// not flush the buffered rows.
func (t *packedTable[T]) hasEntries(txn statedb.ReadTxn, q statedb.Query[*Row[T]]) bool {
	name, key := parseQuery(q)
	for range t.entries(unwatched(t.read(txn)), name, key, matchEqual) {
		return true
	}
	return false
}

// digestsOf iterates over the digests and primary keys of the rows that a
// secondary index has for a value. Unlike the rows, these are adjacent, so they
// are cheap to read. A key is valid until the next iteration.
func (t *packedTable[T]) digestsOf(v *packedRows, q statedb.Query[*Row[T]]) iter.Seq2[uint64, []byte] {
	name, key := parseQuery(q)
	entries := t.entries(v, name, key, matchEqual)
	return func(yield func(uint64, []byte) bool) {
		for entry := range entries {
			if !yield(binary.LittleEndian.Uint64(entry.Fields[1]), primaryKey(entry.Key())) {
				return
			}
		}
	}
}

// reindex updates the secondary indexes for a row. old or now may be nil.
func (t *packedTable[T]) reindex(v *packedRows, key string, old, now *Row[T]) {
	if t.observe != nil {
		t.observe(old, now)
	}
	for i, secondary := range t.indexes {
		entry := t.entry.fields[:1]
		digested := i == 0 && t.digest != nil
		if digested && now != nil {
			entry = t.entry.fields[:2]
			entry[1] = binary.LittleEndian.AppendUint64(entry[1][:0], t.digest(&now.Object))
		}

		var was, is index.KeySet
		if old != nil {
			was = secondary.FromObject(old)
		}
		if now != nil {
			is = secondary.FromObject(now)
		}
		was.Foreach(func(value index.Key) {
			if !is.Exists(value) {
				v.indexes[i].Delete(indexKey(value, key))
			}
		})
		is.Foreach(func(value index.Key) {
			if digested || !was.Exists(value) {
				entry[0] = appendIndexKey(entry[0][:0], value, key)
				v.indexes[i].Put(entry, packed.NoTag{})
			}
		})
	}
}
