package clustermesh

import (
	"encoding/binary"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
)

// A Follower saves each entry that it has rows for in FollowerConfig.Journal. If
// etcd is unavailable after a restart, or has lost data, it restores them, and
// treats the first listing as a relisting.

// Journal keys other than etcd's.
const (
	// completeKey exists once the journal has all of the cluster's entries.
	completeKey = "complete"
	// pendingPrefix and an etcd key hold that key's pendingUpdate.
	pendingPrefix = "pending/"
	// lostPrefix and an etcd key exist while that entry is an orphan.
	lostPrefix = "lost/"
)

const (
	// Restoring costs as much as applying a listing, so it is a last resort. A
	// follower waits listTimeout for the listing, plus a second per listRate bytes
	// of journal. While etcd reports errors, it waits a fraction of that.
	listTimeout     = 5 * time.Second
	listRate        = 1 << 20
	failingFraction = 20
	// restorePoll is how often etcd's status is checked meanwhile.
	restorePoll = 50 * time.Millisecond
)

// commit saves a transaction's changes before the reconcilers see them, so that
// the journal is never behind the kernel.
func (f *Follower) commit(txn statedb.WriteTxn) {
	if err := table.JudgeBackends(txn, f.Tables); err != nil {
		f.Log.Error("failed to update the backends of changed addresses", "cluster", f.Cluster, "error", err)
	}
	f.Journal.Commit(f.loss.savedRevision())
	txn.Commit()
}

// save records an entry whose rows were written.
func (f *Follower) save(key string, value []byte) {
	if !f.restoring {
		f.Journal.Put(key, value)
	}
}

// restoreDue reports whether to stop waiting for the first listing.
func (f *Follower) restoreDue(waited time.Duration) bool {
	patience := listTimeout + time.Duration(f.Journal.Size()/listRate)*time.Second
	return waited >= patience || (waited >= patience/failingFraction && f.Store.Status().LastError != "")
}

// HasNoSource reports whether etcd is failing and the journal was empty at the start, or is unusable.
func (f *Follower) HasNoSource() bool {
	return f.Store.Status().LastError != "" && (!f.hadJournal || f.journalUnusable.Load())
}

// restore applies the journal's entries, with the same validation as etcd's.
func (f *Follower) restore(now time.Time) {
	events, revision, ok := f.Journal.Load()
	if !ok || !slices.ContainsFunc(events, func(ev kvstore.Event) bool { return ev.Key == completeKey }) {
		f.journalUnusable.Store(true)
		return
	}

	w := f.newBatchWriter()
	defer w.abort()
	f.revision = max(revision, -revision)
	f.restoring = true
	f.reportExported(kvstore.Batch{Events: events, Revision: max(f.revision, 1)})
	for c := range changesOf(kvstore.Batch{Events: events, Listed: true}) {
		txn := w.txnFor(c)
		if key, ok := strings.CutPrefix(c.Key, pendingPrefix); ok {
			f.versions.restorePending(key, c.Value, now)
		} else if key, ok := strings.CutPrefix(c.Key, lostPrefix); ok {
			f.loss.inherited[key] = true
		} else if c.Key != completeKey {
			f.restoredKeys.add(c.Key)
			f.put(txn, c.Key, c.Value)
		}
	}

	f.retryWaiting(w.txn)
	f.restoring = false
	f.commit(w.txn)

	f.mu.Lock()
	f.restored = true
	f.mu.Unlock()
	f.report(kvstore.Batch{})
	f.Log.Warn("etcd is unavailable or has lost data; using the previous agent's last known state",
		"cluster", f.Cluster, "entries", len(f.accepted))
	if f.Restored != nil && f.scope.info != nil {
		f.Restored()
	}
}

// firstListing prepares for the first listing. It replaces the journal or, if that
// was restored, adds the deletions that have happened since to the batch.
func (f *Follower) firstListing(batch kvstore.Batch, now time.Time) kvstore.Batch {
	if saved := f.Journal.Revision(); !f.restored && (saved < 0 || batch.Revision < saved) {
		f.restore(now)
	}

	if !f.restored {
		f.Journal.Reset()
		return batch
	}

	listed := make(keySet, len(batch.Events))
	for _, ev := range batch.Events {
		if ev.Key != identity.ClusterKey || f.describesCluster(ev.Value) {
			listed.add(ev.Key)
		}
	}

	for key := range f.restoredKeys.all() {
		if !listed.has(key) {
			batch.Events = append(batch.Events, kvstore.Event{Kind: kvstore.EventDelete, Key: key})
		}
	}
	f.restoredKeys, f.confirmBy = nil, now.Add(orphanGrace)
	return batch
}

// describesCluster reports whether a cluster entry is this cluster's. Another
// cluster's etcd must not count as one from which everything was deleted.
func (f *Follower) describesCluster(value []byte) bool {
	info, err := f.scope.decodeCluster(identity.ClusterKey, value)
	return err == nil && (identity.Channel{Cluster: f.Cluster, ID: f.ID}).CheckCluster(info) == nil
}

// dropUnconfirmed removes the restored gossip updates that neither gossip nor etcd has
// repeated. They were withdrawn while no agent was running. Their owners get 30 s to write
// them to etcd.
func (f *Follower) dropUnconfirmed(now time.Time) {
	if f.confirmBy.IsZero() || now.Before(f.confirmBy) || !f.Store.Status().Connected {
		return
	}
	f.confirmBy = time.Time{}
	txn := f.writeTxn()
	defer txn.Abort()
	for _, key := range f.versions.endRestored() {
		f.delete(txn, key)
	}
	f.commit(txn)
	f.report(kvstore.Batch{})
}

// keyList is a list of keys without a pointer and an allocation for each.
type keyList []byte

func (l *keyList) add(key string) { *l = append(binary.AppendUvarint(*l, uint64(len(key))), key...) }

func (l keyList) all() iter.Seq[string] {
	return func(yield func(string) bool) {
		for rest := l; len(rest) > 0; {
			size, start := binary.Uvarint(rest)
			end := start + int(size)
			if !yield(string(rest[start:end])) {
				return
			}
			rest = rest[end:]
		}
	}
}
