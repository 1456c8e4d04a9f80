package gossip

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/identity"
)

// keyManager owns this node's keyring: the key file, memberlist's copy, and the
// steps of a rotation, which wait for the keys that other nodes report. Gossip
// carries only fingerprints: whoever has an old key could read a new one there.
type keyManager struct {
	cfg *Config
	// mu is Gossip.mu. It guards the fields below too, so that a step is checked
	// and taken atomically. change, changeWhen and rollBack acquire it.
	mu       *sync.Mutex
	pools    *poolSet
	facts    *factStore
	verdicts *verdictStore
	// onChange is called with mu held after this node has changed the keys.
	onChange func()

	// keys is the keyring as of the time at; see Ring.
	keys [][]byte
	at   uint64
	ring *memberlist.Keyring
	// updated is closed and replaced when another node's keys may have changed.
	updated chan struct{}
	// err is why the last keyring from etcd was not installed.
	err error
}

// change changes the local keyring and reports the change.
func (k *keyManager) change(change func([][]byte) ([][]byte, error)) error {
	k.mu.Lock()
	changed, err := k.changeLocked(change)
	k.mu.Unlock()
	k.report(changed)
	return err
}

// changeWhen changes the keyring as soon as lagging returns no node.
func (k *keyManager) changeWhen(
	ctx context.Context, condition string, lagging func() string, change func([][]byte) ([][]byte, error),
) error {
	for {
		k.mu.Lock()
		updated := k.updated
		node := lagging()
		if node == "" {
			changed, err := k.changeLocked(change)
			k.mu.Unlock()
			k.report(changed)
			return err
		}
		k.mu.Unlock()
		select {
		case <-updated:
		case <-ctx.Done():
			return fmt.Errorf("gossip keys: node %s does not %s: %w; run clustermesh status there",
				node, condition, ctx.Err())
		}
	}
}

// changeLocked returns the new ring, or nil if nothing has changed.
func (k *keyManager) changeLocked(change func([][]byte) ([][]byte, error)) (*Ring, error) {
	keys, err := change(k.keys)
	if err != nil || equalKeys(keys, k.keys) {
		return nil, err
	}
	r := Ring{At: max(uint64(time.Now().UnixMilli()), k.at+1), Keys: keys}
	if err := r.check(); err != nil {
		return nil, err
	}
	if err := k.install(r); err != nil {
		return nil, err
	}
	k.onChange()
	r = r.clone()
	return &r, nil
}

// rollBack undoes a failed key change.
func (k *keyManager) rollBack(reason error, change func([][]byte) ([][]byte, error)) error {
	if err := k.change(change); err != nil {
		return fmt.Errorf("%w; restoring the previous keys also failed: %w", reason, err)
	}
	return reason
}

func (k *keyManager) install(r Ring) error {
	if err := keyFile(k.cfg.KeyFile).write(r); err != nil {
		return err
	}
	if err := applyKeys(k.ring, r.Keys); err != nil {
		return fmt.Errorf("gossip keys: %w", err)
	}
	k.keys = r.Keys
	k.at = r.At
	return nil
}

// learn installs a newer keyring from etcd.
func (k *keyManager) learn(r Ring) error {
	k.err = k.install(r)
	return k.err
}

// notify wakes the goroutines that wait for other nodes' keys.
func (k *keyManager) notify() {
	close(k.updated)
	k.updated = make(chan struct{})
}

// report reports a local change to RingChanged, unless r is nil.
func (k *keyManager) report(r *Ring) {
	if r != nil && k.cfg.RingChanged != nil {
		k.cfg.RingChanged(*r)
	}
}

// heldByAll returns the fingerprints of the keys that all live nodes in the
// cluster hold. The first is their common primary key, or mixedKeys.
func (k *keyManager) heldByAll() []string {
	held := fingerprints(k.keys)
	for _, name := range k.pools.live() {
		f, known := k.facts.byNode[name]
		if !known {
			continue
		}
		held = slices.DeleteFunc(held, func(fp string) bool { return !slices.Contains(f.Keys, fp) })
		if len(held) > 0 && len(f.Keys) > 0 && f.Keys[0] != held[0] {
			held = slices.DeleteFunc(held, func(fp string) bool { return fp == mixedKeys })
			held = append([]string{mixedKeys}, held...)
		}
	}
	return held[:min(len(held), maxKeys)] // other nodes reject facts with more
}

// mixedKeys replaces the primary key if a cluster's nodes disagree on it.
const mixedKeys = "mixed"

// lacksKeys and usesOther return functions that name a live local node that
// lacks one of the keys or has another primary key, respectively.
func (k *keyManager) lacksKeys(keys [][]byte) func() string {
	wanted := fingerprints(keys)
	return func() string {
		return k.findLaggingNode(func(held []string) bool {
			return !slices.ContainsFunc(wanted, func(fp string) bool { return !slices.Contains(held, fp) })
		})
	}
}

func (k *keyManager) usesOther(key []byte) func() string {
	first := Fingerprint(key)
	return func() string {
		return k.findLaggingNode(func(held []string) bool { return len(held) > 0 && held[0] == first })
	}
}

// findLagging names a live local node, or a peer as reported by its speakers, whose
// keys do not satisfy ok. It returns "" if there is none.
func (k *keyManager) findLagging(ok func(held []string) bool) string {
	if name := k.findLaggingNode(ok); name != "" {
		return name
	}
	for name, f := range k.facts.byNode {
		if name.Cluster != k.cfg.Self.Cluster && f.Speaker && k.verdicts.stateOf(name) == identity.NodeAlive &&
			!ok(f.ClusterKeys) {
			return "cluster " + name.Cluster
		}
	}
	return ""
}

// findLaggingNode names a live local node whose keys do not satisfy ok.
func (k *keyManager) findLaggingNode(ok func(held []string) bool) string {
	for _, name := range k.pools.live() {
		if !ok(k.facts.byNode[name].Keys) {
			return name.String()
		}
	}
	return ""
}

func (k *keyManager) views() (keys []KeyView) {
	live := k.pools.live()
	for i, fp := range fingerprints(k.keys) {
		v := KeyView{Fingerprint: fp, Primary: i == 0, Live: len(live)}
		for _, name := range live {
			f := k.facts.byNode[name]
			if slices.Contains(f.Keys, fp) {
				v.Held++
			}
			if len(f.Keys) > 0 && f.Keys[0] == fp {
				v.Used++
			}
		}
		keys = append(keys, v)
	}
	return keys
}
