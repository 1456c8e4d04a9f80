package kvstore

import (
	"encoding/binary"
	"iter"

	"causeway/internal/packed"
)

// keyVersions maps keys to their versions in about 30 bytes each. A Go map would
// take 120, and a watch may have millions of keys. The zero value is empty.
type keyVersions struct{ tree packed.Tree[packed.NoTag] }

func (v version) record(key string) [][]byte {
	data := binary.AppendVarint(append(make([]byte, 0, len(key)+32), key...), v.revision)
	split := len(data)
	data = binary.AppendUvarint(binary.LittleEndian.AppendUint64(data, v.hash), uint64(v.size))
	return [][]byte{data[:len(key)], data[len(key):split], data[split:]}
}

func versionOf(record [][]byte) version {
	revision, _ := binary.Varint(record[1])
	size, _ := binary.Uvarint(record[2][8:])
	return version{revision: revision, hash: binary.LittleEndian.Uint64(record[2]), size: int(size)}
}

func (k *keyVersions) len() int { return k.tree.Len() }

func (k *keyVersions) get(key string) (version, bool) {
	c := packed.NewCursor[packed.NoTag]()
	defer c.Close()
	if !k.tree.Get(c, []byte(key)) {
		return version{}, false
	}
	return versionOf(c.Fields), true
}

func (k *keyVersions) set(key string, v version) { k.tree = k.tree.Put(v.record(key), packed.NoTag{}) }

func (k *keyVersions) delete(key string) { k.tree = k.tree.Delete([]byte(key)) }

// without yields, in order, the keys that other lacks.
func (k *keyVersions) without(other keyVersions) iter.Seq[string] {
	return func(yield func(string) bool) {
		there := packed.NewCursor[packed.NoTag]()
		defer there.Close()
		for c := range k.tree.From(nil) {
			if !other.tree.Get(there, c.Key()) && !yield(string(c.Key())) {
				return
			}
		}
	}
}
