package clustermesh

import (
	"encoding/binary"
	"hash/maphash"
)

// keySet is a set of etcd keys that cannot be listed. It holds 64-bit hashes,
// because the keys would take a tenth of an agent's memory. The seed is secret, so
// a peer cannot choose keys that collide.
type keySet map[keyHash]struct{}

// keyHash is not a uint64, whose alignment would double the size of a map slot.
type keyHash [8]byte

var keySeed = maphash.MakeSeed()

func hashKey(key string) (h keyHash) {
	binary.LittleEndian.PutUint64(h[:], maphash.String(keySeed, key))
	return h
}

func (s keySet) add(key string) { s[hashKey(key)] = struct{}{} }

func (s keySet) remove(key string) { delete(s, hashKey(key)) }

func (s keySet) has(key string) bool {
	_, ok := s[hashKey(key)]
	return ok
}
