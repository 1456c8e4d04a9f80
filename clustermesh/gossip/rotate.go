package gossip

import (
	"fmt"
	"slices"
	"time"

	"causeway/identity"
)

// heldByAll returns the fingerprints of the keys that all live nodes in the
// cluster hold. The first is their common primary key, or mixed.
func (g *Gossip) heldByAll() []string {
	held := fingerprints(g.keys)
	for _, name := range g.live() {
		f, known := g.facts[name]
		if !known {
			continue
		}
		held = slices.DeleteFunc(held, func(fp string) bool { return !slices.Contains(f.Keys, fp) })
		if len(held) > 0 && len(f.Keys) > 0 && f.Keys[0] != held[0] {
			held = append([]string{mixed}, slices.DeleteFunc(held, func(fp string) bool { return fp == mixed })...)
		}
	}
	return held
}

// mixed replaces the primary key if a cluster's nodes disagree on it.
const mixed = "mixed"

// AddKey makes every node in the mesh accept an additional key. It is the first
// step of a key rotation, followed by UseKey and RemoveKey.
func (g *Gossip) AddKey(key []byte) error {
	return g.changeKeys(func(keys [][]byte) ([][]byte, error) {
		keys = append(slices.Clone(keys), key)
		return keys, checkKeys(keys)
	})
}

// UseKey makes a key the primary key on every node. It fails unless all nodes
// have the key.
func (g *Gossip) UseKey(fingerprint string) error {
	return g.changeKeys(func(keys [][]byte) ([][]byte, error) {
		i, err := indexOf(keys, fingerprint)
		if err != nil {
			return nil, err
		}
		if lacking := g.without(func(held []string) bool { return slices.Contains(held, fingerprint) }); lacking != "" {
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
	return g.changeKeys(func(keys [][]byte) ([][]byte, error) {
		i, err := indexOf(keys, fingerprint)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			return nil, fmt.Errorf("key %s is in use for encryption; switch to another key first", fingerprint)
		}
		first := Fingerprint(keys[0])
		if using := g.without(func(held []string) bool { return len(held) > 0 && held[0] == first }); using != "" {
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

// without names a live local node, or a peer as reported by its speakers, whose
// keys do not satisfy ok. It returns "" if there is none.
func (g *Gossip) without(ok func(held []string) bool) string {
	if name := g.liveWithout(ok); name != "" {
		return name
	}
	for name, f := range g.facts {
		if name.Cluster != g.Self.Cluster && f.Speaker && g.stateOf(name) == identity.NodeAlive && !ok(f.ClusterKeys) {
			return "cluster " + name.Cluster
		}
	}
	return ""
}

// liveWithout names a live local node whose keys do not satisfy ok.
func (g *Gossip) liveWithout(ok func(held []string) bool) string {
	for _, name := range g.live() {
		if !ok(g.facts[name].Keys) {
			return name.String()
		}
	}
	return ""
}

// changeKeys changes the local keyring and gossips the change.
func (g *Gossip) changeKeys(change func([][]byte) ([][]byte, error)) error {
	g.mu.Lock()
	changed, err := g.changeKeysLocked(change)
	g.mu.Unlock()
	g.ringChanged(changed)
	return err
}

// changeKeysLocked returns the new ring, or nil if nothing has changed.
func (g *Gossip) changeKeysLocked(change func([][]byte) ([][]byte, error)) (*Ring, error) {
	keys, err := change(g.keys)
	if err != nil || equalKeys(keys, g.keys) {
		return nil, err
	}
	r := Ring{At: max(uint64(time.Now().UnixMilli()), g.ringAt+1), Keys: keys}
	if old := g.ledger.get(kindKeyring); old != nil {
		r.At = max(r.At, old.Incarnation+1)
	}
	if err := r.check(); err != nil {
		return nil, err
	}
	if err := g.setRing(r); err != nil {
		return nil, err
	}
	g.tell(Delta{Key: kindKeyring, Incarnation: r.At, Value: encode(keys)}, true, time.Now())
	g.measure(time.Now())
	g.wakeUp()
	r = r.clone()
	return &r, nil
}

func (g *Gossip) setRing(r Ring) error {
	if err := keyFile(g.KeyFile).write(r); err != nil {
		return err
	}
	if err := applyKeys(g.ring, r.Keys); err != nil {
		return fmt.Errorf("gossip keys: %w", err)
	}
	g.keys, g.ringAt = r.Keys, r.At
	return nil
}

// maxRingSkew is how far in the future another node's keyring may be dated. A
// rotation must be dated later still, and etcd rejects one that is further
// ahead than this.
const maxRingSkew = 30 * time.Minute

// acceptKeys installs another node's keyring, unless the local one is newer.
func (g *Gossip) acceptKeys(d Delta) error {
	var keys [][]byte
	if err := decode(d.Value, &keys); err != nil {
		return err
	}
	r := Ring{At: d.Incarnation, Keys: keys}
	if err := r.check(); err != nil {
		return err
	}
	switch {
	case r.At < g.ringAt:
		return errNoNews // this node has a newer keyring, from its file or etcd
	case r.At == g.ringAt:
		return nil
	case r.At > uint64(time.Now().Add(maxRingSkew).UnixMilli()):
		return fmt.Errorf("the keys are dated more than %v in the future; check the nodes' clocks", maxRingSkew)
	}
	if err := g.setRing(r); err != nil {
		g.problem["keyring"] = err.Error()
		return err
	}
	delete(g.problem, "keyring")
	g.own.Keys = fingerprints(keys)
	g.later(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.measure(time.Now())
	})
	return nil
}
