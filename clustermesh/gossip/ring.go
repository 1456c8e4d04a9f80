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
	return Ring{g.ringAt, g.keys}.clone()
}

// LearnRing installs a keyring obtained outside gossip, unless it is no newer
// than the current one. A node that was down during a key rotation uses it to
// catch up from etcd.
func (g *Gossip) LearnRing(r Ring) error {
	if err := r.check(); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if r.At <= g.ringAt {
		return nil
	}
	if err := g.setRing(r.clone()); err != nil {
		g.problem["keyring"] = err.Error()
		return err
	}
	delete(g.problem, "keyring")
	if old := g.ledger.get(kindKeyring); old != nil && old.Incarnation < r.At {
		g.ledger.drop(kindKeyring)
	}
	g.measure(time.Now())
	g.chored = time.Time{} // nodes whose messages could not be decrypted may now be joined
	g.wakeUp()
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
	added := minus(wanted, own)
	err := g.changeKeys(func(now [][]byte) ([][]byte, error) {
		return append(slices.Clone(now), minus(wanted, now)...), nil
	})
	if err != nil {
		return err
	}
	err = g.changeKeysWhen(ctx, "have the new keys", g.lacksKeys(wanted), func(now [][]byte) ([][]byte, error) {
		return append(slices.Clone(wanted), minus(now, wanted)...), nil
	})
	if err != nil {
		return g.rollBack(err, func(now [][]byte) ([][]byte, error) { return minus(now, added), nil })
	}
	err = g.changeKeysWhen(ctx, "encrypt with the new key", g.usesOther(wanted[0]), func([][]byte) ([][]byte, error) {
		return wanted, nil
	})
	if err != nil {
		// Some nodes may already encrypt with the new key, so keep accepting it
		// until they learn of the rollback.
		return g.rollBack(err, func([][]byte) ([][]byte, error) { return append(slices.Clone(own), added...), nil })
	}
	return nil
}

// rollBack undoes a failed key change.
func (g *Gossip) rollBack(reason error, change func([][]byte) ([][]byte, error)) error {
	if err := g.changeKeys(change); err != nil {
		return fmt.Errorf("%w; restoring the previous keys also failed: %w", reason, err)
	}
	return reason
}

// lacksKeys and usesOther return functions that name a live local node that
// lacks one of the keys or has another primary key, respectively.
func (g *Gossip) lacksKeys(keys [][]byte) func() string {
	wanted := fingerprints(keys)
	return func() string {
		return g.liveWithout(func(held []string) bool {
			return !slices.ContainsFunc(wanted, func(fp string) bool { return !slices.Contains(held, fp) })
		})
	}
}

func (g *Gossip) usesOther(key []byte) func() string {
	first := Fingerprint(key)
	return func() string {
		return g.liveWithout(func(held []string) bool { return len(held) > 0 && held[0] == first })
	}
}

// changeKeysWhen changes the keyring as soon as lacking returns no node.
func (g *Gossip) changeKeysWhen(
	ctx context.Context, what string, lacking func() string, change func([][]byte) ([][]byte, error),
) error {
	for {
		g.mu.Lock()
		news, who := g.ringNews, lacking()
		if who == "" {
			changed, err := g.changeKeysLocked(change)
			g.mu.Unlock()
			g.ringChanged(changed)
			return err
		}
		g.mu.Unlock()
		select {
		case <-news:
		case <-ctx.Done():
			return fmt.Errorf("gossip keys: node %s does not %s: %w; run clustermesh status there",
				who, what, ctx.Err())
		}
	}
}

// notifyRing wakes the goroutines that wait for other nodes' keys.
func (g *Gossip) notifyRing() {
	close(g.ringNews)
	g.ringNews = make(chan struct{})
}

// ringChanged reports a local change to RingChanged, unless r is nil.
func (g *Gossip) ringChanged(r *Ring) {
	if r != nil && g.RingChanged != nil {
		g.RingChanged(*r)
	}
}

func equalKeys(a, b [][]byte) bool { return slices.EqualFunc(a, b, bytes.Equal) }

// minus returns the keys that are not in others.
func minus(keys, others [][]byte) (rest [][]byte) {
	for _, key := range keys {
		if !slices.ContainsFunc(others, func(other []byte) bool { return bytes.Equal(other, key) }) {
			rest = append(rest, key)
		}
	}
	return rest
}
