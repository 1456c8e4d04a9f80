package clustermesh

import (
	"errors"
	"fmt"
	"time"

	"github.com/cilium/statedb"

	"causeway/internal/kv"
)

// maxWaiting limits the bytes of unaccepted entries kept per channel, so that a
// peer cannot exhaust an agent's memory with entries that will never be
// accepted.
const maxWaiting = 16 << 20

// waitPatience is how long an entry may wait before it is reported as rejected.
// Entries that are written together may arrive in any order.
const waitPatience = 2 * time.Second

// errWaits means that an entry cannot be validated yet, because an entry that
// it depends on has not arrived.
var errWaits = errors.New("waiting for a missing entry")

// waitingEntry is an entry that was not accepted.
type waitingEntry struct {
	value []byte
	// reason is reported if an early entry still waits after waitPatience. It
	// is nil once reported.
	reason error
	since  time.Time
}

// wait keeps an unaccepted entry, to validate it again later.
func (f *Follower) wait(key string, value []byte, reason error) {
	if f.waitingBytes+len(key)+len(value) > maxWaiting {
		f.Refusals.Add(f.Cluster, key, fmt.Errorf("more than %d MiB of this cluster's entries are rejected or waiting; this one is re-evaluated when it changes",
			maxWaiting>>20))
		return
	}
	f.waiting[key] = waitingEntry{value: value, reason: reason, since: time.Now()}
	f.waitingBytes += len(key) + len(value)
}

// showWaiting reports the entries that have waited for at least waitPatience.
func (f *Follower) showWaiting(now time.Time) {
	for key, w := range f.waiting {
		if w.reason == nil || now.Sub(w.since) < waitPatience {
			continue
		}
		f.Refusals.Add(f.Cluster, key, w.reason)
		w.reason = nil
		f.waiting[key] = w
	}
}

func (f *Follower) forgetWaiting(key string) {
	if w, ok := f.waiting[key]; ok {
		f.waitingBytes -= len(key) + len(w.value)
		delete(f.waiting, key)
	}
}

// retryWaiting retries the waiting entries if a dependency may have changed.
// Changes that this causes in turn are handled on the next tick.
func (f *Follower) retryWaiting(txn statedb.WriteTxn) {
	if !f.changed {
		return
	}
	f.changed = false
	events := make([]kv.Event, 0, len(f.waiting))
	for key, w := range f.waiting {
		events = append(events, kv.Event{Kind: kv.EventPut, Entry: kv.Entry{Key: key, Value: w.value}})
	}
	for _, c := range newest(events) {
		f.put(txn, c.Key, c.Value)
	}
}

// retryConflicts retries the waiting entries if any cluster's nodes or CIDRs
// have changed, which may have resolved a conflict.
func (f *Follower) retryConflicts() {
	seen := others{nodes: f.Tables.Nodes.Revision(f.Tables.DB.ReadTxn()), claims: f.Claims.Changes()}
	if seen == f.others && !f.changed {
		return
	}
	f.others, f.changed = seen, true
	if len(f.waiting) == 0 {
		f.changed = false
		return
	}
	txn := f.write()
	defer txn.Abort()
	f.retryWaiting(txn)
	txn.Commit()
	f.report(kv.Batch{})
}

// others is the version of the state that all clusters' channels share.
type others struct {
	nodes  statedb.Revision
	claims int
}
