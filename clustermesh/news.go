package clustermesh

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/kv"
	"causeway/lb"
)

// News is a gossip update to a node-owned entry or a cluster-owned slice,
// received before or instead of the etcd event. Its signature has been
// verified.
type News struct {
	// Node is the writer, a node in the follower's cluster. Any node may write
	// a cluster-owned slice.
	Node string
	// Key is the entry's etcd key.
	Key string
	identity.Version
	// Withdrawn entries have no value.
	Withdrawn bool
	Value     []byte
}

// goneTime is how long the version of a deleted entry is remembered, so that
// late gossip does not restore it. Gossip keeps no entry for longer once etcd
// has it.
const goneTime = 10 * time.Minute

// maxGone limits the deleted entries remembered per channel. Beyond it, late
// gossip may restore an entry until its owner notices.
const maxGone = 100_000

// pendingNews is a gossip update that etcd has not delivered yet.
type pendingNews struct {
	node string // owner; empty for a cluster-owned slice
	identity.Version
	withdrawn bool
	at        time.Time
}

// goneEntry is the version of an entry that was deleted.
type goneEntry struct {
	identity.Version
	at time.Time
}

// Offer queues a gossip update from the follower's cluster. It never blocks;
// the caller is responsible for bounding the number of updates.
func (f *Follower) Offer(n News) {
	f.mu.Lock()
	f.offered = append(f.offered, n)
	f.mu.Unlock()
	select {
	case f.news <- struct{}{}:
	default:
	}
}

// Settled reports whether etcd has delivered the gossiped version of key or a
// newer one, so that the update can be discarded.
func (f *Follower) Settled(key string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, pending := f.pending[key]
	return !pending && f.synced
}

// Known reports whether version v of an entry, or a newer one, has already been
// applied to the tables, and whether the entry has since been withdrawn.
func (f *Follower) Known(key string, v identity.Version, withdrawn bool) (known, gone bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if g, ok := f.gone[key]; ok && !v.Newer(g.Version) {
		return true, true
	}
	held, ok := f.version(f.Tables.DB.ReadTxn(), key)
	if withdrawn {
		return ok && held.Newer(v), false
	}
	return ok && !v.Newer(held), false
}

// version returns the version of a key's rows in the tables. The caller must
// hold mu.
func (f *Follower) version(txn statedb.ReadTxn, key string) (identity.Version, bool) {
	if v, ok := f.slices[key]; ok {
		return v, true
	}
	ip, ok := strings.CutPrefix(key, identity.AddressesPrefix(f.Cluster))
	if !ok {
		return identity.Version{}, false
	}
	address, err := f.addressRow(ip)
	if err != nil {
		return identity.Version{}, false
	}
	row, _, ok := f.Tables.Addresses.Get(txn, f.Tables.Addresses.ByKey(address))
	if !ok {
		return identity.Version{}, false
	}
	return row.Object.Version, true
}

// applyNews applies the queued gossip updates that are newer than the tables.
func (f *Follower) applyNews(now time.Time) {
	f.mu.Lock()
	offered := f.offered
	f.offered = nil
	f.mu.Unlock()
	if len(offered) == 0 {
		return
	}
	txn := f.write()
	defer txn.Abort()
	for _, n := range offered {
		if err := f.applyOne(txn, n, now); err != nil {
			f.Refusals.AddMessage(f.Cluster, n.Key, fmt.Errorf("via gossip: %w", err))
		}
	}
	f.retryWaiting(txn)
	txn.Commit()
	f.report(kv.Batch{})
}

func (f *Follower) applyOne(txn statedb.WriteTxn, n News, now time.Time) error {
	if f.local && n.Node == f.Self.Node {
		return nil // this node is the source of truth for its own entries
	}
	if known, _ := f.Known(n.Key, n.Version, n.Withdrawn); known {
		return nil
	}
	if n.Withdrawn {
		if owner, ok := f.ownerNode(n.Key); ok && owner != n.Node {
			return fmt.Errorf("node %s tried to withdraw an entry owned by node %s", n.Node, owner)
		}
		held := f.holds(n.Key)
		f.delete(txn, n.Key)
		f.remember(n.Key, n.Version, now)
		if !held {
			return nil
		}
	} else {
		if err := n.check(); err != nil {
			return err
		}
		f.put(txn, n.Key, n.Value)
	}
	f.reportExported(kv.Batch{Events: []kv.Event{n.event()}})
	f.mu.Lock()
	defer f.mu.Unlock()
	p := pendingNews{n.Node, n.Version, n.Withdrawn, now}
	if lb.OfClusterKey(n.Key) {
		p.node = "" // the slice outlives the node that sent it
	}
	f.pending[n.Key] = p
	return nil
}

// event returns the equivalent etcd event.
func (n News) event() kv.Event {
	ev := kv.Event{Kind: kv.EventPut, Entry: kv.Entry{Key: n.Key, Value: n.Value}}
	if n.Withdrawn {
		ev.Kind = kv.EventDelete
	}
	return ev
}

// check verifies that the value matches the update's signer and version.
func (n News) check() error {
	var node string
	var v identity.Version
	decode := identity.DecodeAddress
	_, _, claim := identity.ParseClaimKey(n.Key)
	if claim {
		decode = identity.DecodeClaim
	}
	if claim || strings.HasPrefix(n.Key, kv.Prefix+"addresses/") {
		a, err := decode(n.Key, n.Value)
		if err != nil {
			return err
		}
		node, v = a.Node, a.Version
	} else {
		s, err := lb.DecodeSlice(n.Key, n.Value)
		if err != nil {
			return err
		}
		node, v = cmp.Or(s.Node, n.Node), identity.Version{Incarnation: s.Incarnation, Sequence: s.Sequence}
	}
	if node != n.Node || v != n.Version {
		return errors.New("the entry's node or version does not match the message")
	}
	return nil
}

// storePut reports whether to apply a put from etcd. It returns false if gossip
// has already withdrawn the entry.
func (f *Follower) storePut(key string, value []byte) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	p, pending := f.pending[key]
	g, gone := f.gone[key]
	if !pending && !gone {
		return true
	}
	stored, ok := identity.VersionOf(value)
	if !ok {
		return true // rejected later, with a reason
	}
	if pending && p.withdrawn && !stored.Newer(p.Version) {
		return false
	}
	if pending && !p.Newer(stored) {
		delete(f.pending, key)
	}
	if gone && stored.Newer(g.Version) {
		delete(f.gone, key)
	}
	return true
}

// storeDelete reports whether to apply a deletion from etcd. It returns false
// if gossip has delivered a newer version, which etcd is about to receive.
func (f *Follower) storeDelete(key string, now time.Time) bool {
	f.mu.Lock()
	p, pending := f.pending[key]
	if pending && p.withdrawn {
		delete(f.pending, key)
	}
	v, held := f.version(f.Tables.DB.ReadTxn(), key)
	f.mu.Unlock()
	if pending && !p.withdrawn {
		return false
	}
	if held {
		f.remember(key, v, now)
	}
	return true
}

// remember records that version v of an entry was deleted.
func (f *Follower) remember(key string, v identity.Version, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	// Gossip may have withdrawn a later version than etcd has delivered.
	if len(f.gone) < maxGone && !f.gone[key].Newer(v) {
		f.gone[key] = goneEntry{v, now}
	}
}

// storeSkipped notes a value that was written and deleted within one etcd
// batch. Gossip of that version must not outlive the deletion.
func (f *Follower) storeSkipped(key string, value []byte, now time.Time) {
	if v, ok := identity.VersionOf(value); ok && f.storePut(key, value) {
		f.remember(key, v, now)
	}
}

// forget expires old deletions, and pending withdrawals of entries that etcd
// never had.
func (f *Follower) forget(now time.Time) {
	connected := f.Store.Status().Connected
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.gone, func(_ string, g goneEntry) bool { return now.Sub(g.at) > goneTime })
	maps.DeleteFunc(f.pending, func(_ string, p pendingNews) bool {
		return p.withdrawn && connected && f.synced && now.Sub(p.at) > orphanGrace
	})
}

// newsOf lists a node's entries that only gossip has delivered.
func (f *Follower) newsOf(node string) []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var keys []string
	for key, p := range f.pending {
		if p.node == node {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// dropNews removes a deleted node's entries that never reached etcd.
func (f *Follower) dropNews(txn statedb.WriteTxn, node string) {
	for _, key := range f.newsOf(node) {
		f.delete(txn, key)
		f.mu.Lock()
		delete(f.pending, key)
		f.mu.Unlock()
	}
}
