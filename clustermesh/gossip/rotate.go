package gossip

import (
	"fmt"
	"slices"
)

// AddKey makes every node in the mesh accept an additional key. It is the first
// step of a key rotation, followed by UseKey and RemoveKey.
func (g *Gossip) AddKey(key []byte) error {
	return g.keys.change(func(keys [][]byte) ([][]byte, error) {
		keys = append(slices.Clone(keys), key)
		return keys, checkKeys(keys)
	})
}

// UseKey makes a key the primary key on every node. It fails unless all nodes
// have the key.
func (g *Gossip) UseKey(fingerprint string) error {
	return g.keys.change(func(keys [][]byte) ([][]byte, error) {
		i, err := indexOf(keys, fingerprint)
		if err != nil {
			return nil, err
		}
		hasKey := func(held []string) bool { return slices.Contains(held, fingerprint) }
		if lacking := g.keys.findLagging(hasKey); lacking != "" {
			return nil, fmt.Errorf("not all nodes have key %s yet: %s; wait, or see: clustermesh members",
				fingerprint, lacking)
		}
		used := keys[i]
		return append([][]byte{used}, slices.Delete(slices.Clone(keys), i, i+1)...), nil
	})
}

// RemoveKey removes a key from every node. It fails if a node may still be
// encrypting with it.
func (g *Gossip) RemoveKey(fingerprint string) error {
	return g.keys.change(func(keys [][]byte) ([][]byte, error) {
		i, err := indexOf(keys, fingerprint)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			return nil, fmt.Errorf("key %s is in use for encryption; switch to another key first", fingerprint)
		}
		first := Fingerprint(keys[0])
		usesPrimary := func(held []string) bool { return len(held) > 0 && held[0] == first }
		if using := g.keys.findLagging(usesPrimary); using != "" {
			return nil, fmt.Errorf("not all nodes encrypt with %s yet: %s; wait, or see: clustermesh members",
				first, using)
		}
		return slices.Delete(slices.Clone(keys), i, i+1), nil
	})
}

func indexOf(keys [][]byte, fingerprint string) (int, error) {
	i := slices.IndexFunc(keys, func(key []byte) bool { return Fingerprint(key) == fingerprint })
	if i < 0 {
		return 0, fmt.Errorf("no key %s in the ring; see: clustermesh keyring list", fingerprint)
	}
	return i, nil
}
