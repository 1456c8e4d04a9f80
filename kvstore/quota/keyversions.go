package quota

import (
	"encoding/binary"
	"iter"

	"causeway/internal/packed"
)

// keyVersions maps keys to their versions in about 30 bytes each. A Go map would
// take 120, and a watch may have millions of keys. The zero value is empty.
type keyVersions struct{ tree packed.Tree[packed.NoTag] }

// versionRecord is the reusable memory of a record.
type versionRecord [3][]byte

func (r *versionRecord) of(key string, v version) [][]byte {
	r[0] = append(r[0][:0], key...)
	r[1] = binary.AppendVarint(r[1][:0], v.revision)
	r[2] = binary.AppendUvarint(binary.LittleEndian.AppendUint64(r[2][:0], v.hash), uint64(v.size))
	return r[:]
}

func versionOf(record [][]byte) version {
	revision, _ := binary.Varint(record[1])
	size, _ := binary.Uvarint(record[2][8:])
	return version{revision: revision, hash: binary.LittleEndian.Uint64(record[2]), size: int(size)}
}

func (k *keyVersions) len() int { return k.tree.Len() }

func (k *keyVersions) get(key string) (version, bool) {
	if k.len() == 0 {
		return version{}, false // throughout the first listing
	}
	c := packed.NewCursor[packed.NoTag]()
	defer c.Close()
	if !k.tree.Get(c, []byte(key)) {
		return version{}, false
	}
	return versionOf(c.Fields), true
}

func (k *keyVersions) set(key string, v version) {
	k.tree = k.tree.Put(new(versionRecord).of(key, v), packed.NoTag{})
}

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
