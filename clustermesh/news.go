package clustermesh

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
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

// Offer queues a gossip update from the follower's cluster. It never blocks;
// the caller is responsible for bounding the number of updates.
func (f *Follower) Offer(n News) {
	f.mu.Lock()
	f.offered = append(f.offered, n)
	f.mu.Unlock()
	wait.Notify(f.offeredCh)
}

// Settled reports whether etcd has delivered the gossiped version of key or a
// newer one, so that the update can be discarded.
func (f *Follower) Settled(key string) bool {
	// Synced is read first because it never reverts, so both hold at the same time.
	return f.State().Synced && !f.versions.isPending(key)
}

// Known reports whether version v of an entry, or a newer one, has already been
// applied to the tables, and whether the entry has since been withdrawn.
func (f *Follower) Known(key string, v identity.Version, withdrawn bool) (known, gone bool) {
	return f.versions.known(key, v, withdrawn)
}

// applyGossip applies the queued gossip updates that are newer than the tables.
func (f *Follower) applyGossip(now time.Time) {
	f.mu.Lock()
	offered := f.offered
	f.offered = nil
	f.mu.Unlock()

	if len(offered) == 0 {
		return
	}

	txn := f.writeTxn()
	defer txn.Abort()
	for _, n := range offered {
		if err := f.applyUpdate(txn, n, now); err != nil {
			f.Refusals.AddMessage(f.Cluster, n.Key, fmt.Errorf("via gossip: %w", err))
		}
	}

	f.retryWaiting(txn)
	f.commit(txn)
	f.report(kvstore.Batch{})
}

func (f *Follower) applyUpdate(txn statedb.WriteTxn, n News, now time.Time) error {
	if f.scope.local && n.Node == f.Self.Node {
		return nil // this node is the source of truth for its own entries
	}
	if known, _ := f.Known(n.Key, n.Version, n.Withdrawn); known || f.versions.isSuperseded(n.Key, n.Version) {
		return nil
	}

	if n.Withdrawn {
		if owner, ok := f.scope.ownerNode(n.Key); ok && owner != n.Node {
			return fmt.Errorf("node %s tried to withdraw an entry owned by node %s", n.Node, owner)
		}
		held := f.hasRows(n.Key)
		f.delete(txn, n.Key)
		f.versions.addTombstone(n.Key, n.Version, now)
		if !held {
			return nil
		}
	} else {
		if err := n.check(); err != nil {
			return err
		}
		f.put(txn, n.Key, n.Value)
	}

	f.reportExported(kvstore.Batch{Events: []kvstore.Event{n.event()}})
	f.versions.addPending(n, now)
	return nil
}

// event returns the equivalent etcd event.
func (n News) event() kvstore.Event {
	ev := kvstore.Event{Kind: kvstore.EventPut, Key: n.Key, Value: n.Value}
	if n.Withdrawn {
		ev.Kind = kvstore.EventDelete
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

	if claim || strings.HasPrefix(n.Key, kvstore.Prefix+"addresses/") {
		a, err := decode(n.Key, n.Value)
		if err != nil {
			return err
		}
		node = a.Node
		v = a.Version
	} else {
		s, err := lb.DecodeSlice(n.Key, n.Value)
		if err != nil {
			return err
		}
		node = cmp.Or(s.Node, n.Node)
		v = identity.Version{Incarnation: s.Incarnation, Sequence: s.Sequence}
	}

	if node != n.Node || v != n.Version {
		return errors.New("the entry's node or version does not match the message")
	}
	return nil
}

// dropPending removes a deleted node's entries that never reached etcd.
func (f *Follower) dropPending(txn statedb.WriteTxn, node string) {
	for _, key := range f.versions.pendingOf(node) {
		f.delete(txn, key)
		f.versions.removePending(key)
	}
}
