package gossip

import (
	"fmt"
	"slices"
)

// KeyChange is one step of a manual rotation. Exactly one field is set.
type KeyChange struct {
	// Add is a key to accept.
	Add []byte `json:"add,omitempty"`
	// Use and Remove are fingerprints.
	Use    string `json:"use,omitempty"`
	Remove string `json:"remove,omitempty"`
}

// Apply returns the changed keys, primary key first.
func (c KeyChange) Apply(keys [][]byte) ([][]byte, error) {
	if c.Add != nil {
		keys = append(slices.Clone(keys), c.Add)
		return keys, checkKeys(keys)
	}
	i, err := indexOf(keys, c.Use+c.Remove)
	if err != nil {
		return nil, err
	}
	rest := slices.Delete(slices.Clone(keys), i, i+1)
	switch {
	case c.Use != "":
		return slices.Insert(rest, 0, keys[i]), nil
	case i == 0:
		return nil, fmt.Errorf("key %s is in use for encryption; switch to another key first", c.Remove)
	}
	return rest, nil
}

// AddKey accepts an additional key. It is the first step of a rotation, followed by
// UseKey and RemoveKey. These reach other nodes only through Config.RingChanged;
// peering.GossipKeys.Change takes a step in the whole mesh.
func (g *Gossip) AddKey(key []byte) error { return g.keys.change(KeyChange{Add: key}.Apply) }

// UseKey makes a key the primary key. It fails unless all nodes have the key.
func (g *Gossip) UseKey(fingerprint string) error {
	return g.keys.changeIfAll(KeyChange{Use: fingerprint}, "have key", slices.Contains)
}

// RemoveKey removes a key. It fails if a node may still be encrypting with it.
func (g *Gossip) RemoveKey(fingerprint string) error {
	return g.keys.changeIfAll(KeyChange{Remove: fingerprint}, "encrypt with",
		func(held []string, primary string) bool { return slices.Index(held, primary) == 0 })
}

// changeIfAll makes a change if every node is ready for the resulting primary key.
func (k *keyManager) changeIfAll(c KeyChange, condition string, ready func(held []string, primary string) bool) error {
	return k.change(func(keys [][]byte) ([][]byte, error) {
		keys, err := c.Apply(keys)
		if err != nil {
			return nil, err
		}
		primary := Fingerprint(keys[0])
		if lagging := k.findLagging(func(held []string) bool { return ready(held, primary) }); lagging != "" {
			return nil, fmt.Errorf("not all nodes %s %s yet: %s; wait, or see: clustermesh members",
				condition, primary, lagging)
		}
		return keys, nil
	})
}

func indexOf(keys [][]byte, fingerprint string) (int, error) {
	i := slices.IndexFunc(keys, func(key []byte) bool { return Fingerprint(key) == fingerprint })
	if i < 0 {
		return 0, fmt.Errorf("no key %s in the ring; see: clustermesh keyring list", fingerprint)
	}
	return i, nil
}
