package clustermesh

import "hash/maphash"

// keySet is a set of etcd keys that cannot be listed. It holds 64-bit hashes,
// because the keys would take a tenth of an agent's memory. The seed is secret, so
// a peer cannot choose keys that collide.
type keySet map[uint64]struct{}

var keySeed = maphash.MakeSeed()

func (s keySet) add(key string) { s[maphash.String(keySeed, key)] = struct{}{} }

func (s keySet) remove(key string) { delete(s, maphash.String(keySeed, key)) }

func (s keySet) has(key string) bool {
	_, ok := s[maphash.String(keySeed, key)]
	return ok
}
