package gossip

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"
)

// Ring is the mesh's gossip keyring. The first key is the primary key, used for
// encryption. At is the time of the last change, in Unix milliseconds.
type Ring struct {
	At   uint64
	Keys [][]byte
}

// GeneratedAt dates the key that a new cluster generates. Any other keyring is newer,
// so a rebuilt cluster takes that of its backup or its peers.
const GeneratedAt = 1

// clone returns a deep copy, so that callers cannot modify the keys.
func (r Ring) clone() Ring {
	keys := make([][]byte, len(r.Keys))
	for i, key := range r.Keys {
		keys[i] = slices.Clone(key)
	}
	return Ring{At: r.At, Keys: keys}
}

// maxRingAt is the end of the year 9999. A later keyring could never be
// replaced.
const maxRingAt = 253402300799999

func (r Ring) check() error {
	if r.At > maxRingAt {
		return fmt.Errorf("gossip keys: change time %d is not a valid Unix time in milliseconds", r.At)
	}
	return checkKeys(r.Keys)
}

// Ring returns this node's current keyring. At is 0 if it was generated locally
// and has never changed.
func (g *Gossip) Ring() Ring {
	g.mu.Lock()
	defer g.mu.Unlock()
	return Ring{g.keys.at, g.keys.keys}.clone()
}

// LearnRing installs a keyring obtained outside gossip, unless it is no newer
// than the current one.
func (g *Gossip) LearnRing(r Ring) error {
	if err := r.check(); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if r.At <= g.keys.at {
		return nil
	}
	if err := g.keys.learn(r.clone()); err != nil {
		return err
	}
	g.keys.notify()
	g.refreshFacts(time.Now())
	g.lastMaintenance = time.Time{} // nodes whose messages could not be decrypted may now be joined
	g.wake()
	return nil
}

// AdoptRing rotates the local cluster to another mesh's keys without
// interrupting gossip. All nodes first accept the new keys, then encrypt with
// the new primary key, then remove the old keys. It returns once all live nodes
// in the cluster use the new primary key. Nodes that are down load the keyring
// from etcd later. On failure the old keys stay in use, and the error names a
// node that blocked the rotation.
func (g *Gossip) AdoptRing(ctx context.Context, keys [][]byte) error {
	if err := checkKeys(keys); err != nil {
		return err
	}
	wanted := Ring{Keys: keys}.clone().Keys
	own := g.Ring().Keys
	if equalKeys(own, wanted) {
		return nil
	}
	added := subtractKeys(wanted, own)
	err := g.keys.change(func(now [][]byte) ([][]byte, error) {
		return append(slices.Clone(now), subtractKeys(wanted, now)...), nil
	})
	if err != nil {
		return err
	}
	err = g.keys.changeWhen(ctx, "have the new keys", g.keys.lacksKeys(wanted), func(now [][]byte) ([][]byte, error) {
		return append(slices.Clone(wanted), subtractKeys(now, wanted)...), nil
	})
	if err != nil {
		return g.keys.rollBack(err, func(now [][]byte) ([][]byte, error) { return subtractKeys(now, added), nil })
	}
	err = g.keys.changeWhen(ctx, "encrypt with the new key", g.keys.usesOther(wanted[0]),
		func([][]byte) ([][]byte, error) { return wanted, nil })
	if err != nil {
		// Some nodes may already encrypt with the new key, so keep accepting it
		// until they learn of the rollback.
		return g.keys.rollBack(err, func([][]byte) ([][]byte, error) {
			return append(slices.Clone(own), added...), nil
		})
	}
	return nil
}

// AwaitRing returns once all live nodes in the cluster have exactly these keys. Its
// error names a node that does not.
func (g *Gossip) AwaitRing(ctx context.Context, keys [][]byte) error {
	wanted := fingerprints(keys)
	lagging := func() string {
		return g.keys.findLaggingNode(func(held []string) bool { return slices.Equal(held, wanted) })
	}
	return g.keys.changeWhen(ctx, "have the keys that are in etcd", lagging,
		func(now [][]byte) ([][]byte, error) { return now, nil })
}

// SilentPeers returns the peers that have no member in the mesh pool, which is how
// different keys show. It returns nil unless this node is a speaker.
func (g *Gossip) SilentPeers() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.pools.active[meshPool]
	if p == nil {
		return nil
	}
	met := map[string]bool{}
	for name := range p.snapshot() {
		met[name.Cluster] = true
	}
	return slices.DeleteFunc(slices.Clone(g.Peers), func(peer string) bool { return met[peer] })
}

func equalKeys(a, b [][]byte) bool { return slices.EqualFunc(a, b, bytes.Equal) }

// subtractKeys returns the keys that are not in others.
func subtractKeys(keys, others [][]byte) (rest [][]byte) {
	for _, key := range keys {
		if !slices.ContainsFunc(others, func(other []byte) bool { return bytes.Equal(other, key) }) {
			rest = append(rest, key)
		}
	}
	return rest
}
