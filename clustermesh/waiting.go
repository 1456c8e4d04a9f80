package clustermesh

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cilium/statedb"

	"causeway/kvstore"
)

// maxWaiting limits the bytes of unaccepted entries kept per channel, so that a
// peer cannot exhaust an agent's memory with entries that will never be
// accepted.
const maxWaiting = 16 << 20

// waitGrace is how long an entry may wait before it is reported as rejected.
// Entries that are written together may arrive in any order.
const waitGrace = 2 * time.Second

// errMissingDependency means that an entry cannot be validated yet, because an
// entry that it depends on has not arrived.
var errMissingDependency = errors.New("waiting for a missing entry")

// waitingEntry is an entry that was not accepted.
type waitingEntry struct {
	value []byte
	// reason is reported if an early entry still waits after waitGrace. It
	// is nil once reported.
	reason error
	since  time.Time
}

// waitList holds rejected entries and those that arrived too early, so that they
// can be validated again when their dependencies change.
type waitList struct {
	cfg     *FollowerConfig
	entries map[string]waitingEntry
	bytes   int // of the keys and values

	// dropped has the keys whose values did not fit. A second listing reads them again,
	// and is due if none has started since the last was dropped.
	dropped keySet
	secondListing
	listingDue bool
}

// add keeps an unaccepted entry, to validate it again later.
func (l *waitList) add(key string, value []byte, reason error) {
	if l.bytes+len(key)+len(value) > maxWaiting {
		l.cfg.Refusals.Add(l.cfg.Cluster, key, fmt.Errorf("more than %d MiB of this cluster's entries are rejected "+
			"or waiting; this one is re-evaluated when fewer are",
			maxWaiting>>20))
		l.dropped.add(key)
		l.stopListing() // It may have an older value.
		l.listingDue = true
		return
	}
	l.entries[key] = waitingEntry{value: value, reason: reason, since: time.Now()}
	l.bytes += len(key) + len(value)
}

// reportOverdue reports the entries that have waited for at least waitGrace.
func (l *waitList) reportOverdue(now time.Time) {
	for key, w := range l.entries {
		if w.reason == nil || now.Sub(w.since) < waitGrace {
			continue
		}
		l.cfg.Refusals.Add(l.cfg.Cluster, key, w.reason)
		w.reason = nil
		l.entries[key] = w
	}
}

// rereadDropped starts the second listing once there is room. Entries that are never accepted
// keep the list full, so a peer cannot make the agent list again and again.
func (l *waitList) rereadDropped(ctx context.Context) {
	if l.listingDue && l.bytes <= maxWaiting/2 {
		l.listingDue = false
		l.startListing(ctx, l.cfg.Store)
	}
}

func (l *waitList) remove(key string) {
	l.dropped.remove(key)
	if w, ok := l.entries[key]; ok {
		l.bytes -= len(key) + len(w.value)
		delete(l.entries, key)
	}
}

// changes returns the waiting entries as puts, in dependency order.
func (l *waitList) changes() []change {
	events := make([]kvstore.Event, 0, len(l.entries))
	for key, w := range l.entries {
		events = append(events, kvstore.Event{Kind: kvstore.EventPut, Key: key, Value: w.value})
	}
	return coalesce(events)
}

// retryWaiting retries the waiting entries if a dependency may have changed.
// Changes that this causes in turn are handled on the next tick.
func (f *Follower) retryWaiting(txn statedb.WriteTxn) {
	if !f.changed {
		return
	}
	f.changed = false
	for _, c := range f.waiting.changes() {
		f.put(txn, c.Key, c.Value)
	}
}

// retryConflicts retries the waiting entries if any cluster's nodes or CIDRs
// have changed, which may have resolved a conflict.
func (f *Follower) retryConflicts() {
	seen := sharedVersion{
		nodes: f.Tables.Nodes.Revision(f.Tables.DB.ReadTxn()), claims: f.Claims.Changes(),
	}
	if seen == f.lastShared && !f.changed {
		return
	}

	f.lastShared = seen
	f.changed = true
	if len(f.waiting.entries) == 0 {
		f.changed = false
		return
	}

	txn := f.writeTxn()
	defer txn.Abort()
	f.retryWaiting(txn)
	f.commit(txn)
	f.report(kvstore.Batch{})
}

// sharedVersion is the version of the state that all clusters' channels share.
type sharedVersion struct {
	nodes  statedb.Revision
	claims int
}
