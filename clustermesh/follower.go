// Package clustermesh synchronizes mesh state between etcd and the agent's
// tables. It watches the etcd of the local cluster and of each peer, rejects
// entries that their source is not authorized to publish, and publishes the
// local node's entries.
//
// Sources write tables and reconcilers read them. This package contains the
// sources that watch etcd (follower.go, accept.go) and the reconciler target
// that writes to it (publisher.go). It never modifies kernel state.
package clustermesh

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/scope"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/journal"
	"causeway/kvstore/standing"
	"causeway/lb"
)

// FollowerConfig specifies the etcd to watch and the tables to update.
type FollowerConfig struct {
	// Cluster and ID identify the only cluster whose entries are accepted.
	Cluster string
	ID      identity.ClusterID
	// IDAlias is a peer's. If it has a real ID, the entries contain that instead of ID.
	IDAlias identity.IDAlias
	// Path is how a peer's nodes are reached. Change it with SetPath.
	Path identity.Path
	// Import has the namespaces in which a peer's Services, backends and policies
	// count. Change it with SetImport.
	Import scope.Namespaces
	// Self is the local node. It is the source of truth for its own entries, so
	// their copies in the local etcd are not applied, only collected for Own.
	Self   identity.NodeName
	Store  kvstore.Store
	Tables *table.Tables
	// Refusals collects rejected entries from all channels.
	Refusals *table.Refusals
	// Synced is called once, when the tables have caught up with etcd. That is
	// after the first full listing is applied or, if etcd was empty, after a
	// delay that lets the nodes publish their entries.
	Synced func()
	// Fresh omits that delay. Set it if the node has no state from an earlier run
	// that an incomplete listing could remove.
	Fresh bool
	// Journal, if set, keeps the cluster's last known entries for the next run.
	// Run closes it.
	Journal *journal.Journal
	// Restored is called if the journal's entries were applied because etcd was
	// unavailable. They may be outdated, so this does not imply Synced.
	Restored func()
	// Own is called after each listing of the local etcd with the keys that
	// belong to this node. Until the cluster entry exists, complete is false:
	// the cluster's declarations are unknown, so stale keys cannot be
	// identified. Own is called again when the entry appears.
	Own func(keys []string, complete bool)
	// Disputed is called with this node's keys that another writer has changed
	// or deleted in etcd.
	Disputed func(keys []string)
	// Exported is set if the cluster's services and cluster-owned slices come
	// from Kubernetes. Their copies in the local etcd are then meant for peers,
	// so the follower tracks only their versions. It passes their etcd events
	// and gossip updates to Exported, along with every batch that completes a
	// listing.
	Exported func(kvstore.Batch)
	// Applied, if set, is called with each batch once it is in the tables.
	// The events of a listing are zero by then; see changesOf.
	Applied func(kvstore.Batch)
	// Changed is called when the cluster's announced CIDRs may have changed.
	Changed func()
	// Claims is shared by all channels to prevent two clusters from claiming
	// the same CIDR.
	Claims *Claims
	// StoreAt, if set, returns the cluster whose etcd has an IP.
	StoreAt func(netip.Addr) (cluster string, ok bool)
	Log     *slog.Logger
}

// Follower watches one cluster's etcd and applies its entries to the tables.
// The Run goroutine owns all its state, and mu guards the fields that other
// goroutines access.
type Follower struct {
	FollowerConfig
	// journalUnusable is set once the previous agent's entries have turned out to be incomplete.
	journalUnusable atomic.Bool
	// hadJournal is true if the previous agent has saved entries.
	hadJournal bool
	scope      *clusterScope
	versions   *versionTracker
	waiting    *waitList
	own        *ownKeyTracker
	// backends is the buffer of the slice that is being applied.
	backends [lb.MaxSliceBackends]lb.SliceBackend

	// accepted holds the keys whose rows are in the tables.
	accepted keySet
	// changed is set when a dependency of waiting entries may have changed.
	// lastShared detects such changes in other clusters.
	changed    bool
	lastShared sharedVersion
	// revision is the etcd revision of the last batch. listing is true while a
	// listing is being applied.
	revision int64
	listing  bool
	// empty is true if the first listing lacked the cluster entry. Synced is
	// then delayed until syncAt.
	empty  bool
	syncAt time.Time
	// markers records when each node's sync marker was seen in etcd. The
	// cluster's marker is under identity.ServicesMark.
	markers map[string]time.Time
	loss    *dataLoss

	// restoring is true while the journal is being applied. restoredKeys holds
	// its keys until the first listing, and confirmBy is when its gossip updates
	// expire.
	restoring    bool
	restoredKeys keyList
	confirmBy    time.Time

	// offeredCh wakes Run when gossip has offered an update.
	offeredCh chan struct{}
	// pathCh wakes Run after SetPath. formerUntil is when the nodes lose their
	// FormerAddress.
	pathCh      chan struct{}
	formerUntil time.Time
	imports     importState

	mu sync.Mutex
	// wantedPath and wantedImport are the last arguments of SetPath and SetImport.
	wantedPath   identity.Path
	wantedImport scope.Namespaces
	// offered holds unprocessed gossip updates. The fields after it are for State.
	offered    []News
	listed     bool
	synced     bool
	restored   bool
	count      int
	held       int
	heldNodes  int
	heartbeat  time.Time
	ahead      time.Duration
	lastAhead  time.Duration // of the last heartbeat, even if it was late
	cluster    *identity.ClusterInfo
	lost       bool
	announced  *identity.ClusterInfo
	overlaps   bool
	addressing addressing
}

// NewFollower returns a Follower. Call Run to start it.
func NewFollower(cfg FollowerConfig) *Follower {
	f := &Follower{
		FollowerConfig: cfg, hadJournal: cfg.Journal.Size() > 0,
		accepted:  keySet{},
		markers:   map[string]time.Time{},
		offeredCh: make(chan struct{}, 1),
		pathCh:    make(chan struct{}, 1),
		imports:   importState{wake: make(chan struct{}, 1), ignored: keySet{}},
	}
	shared := &f.FollowerConfig
	f.scope = &clusterScope{cfg: shared, local: cfg.Cluster == cfg.Self.Cluster}
	f.versions = &versionTracker{
		cfg: shared, scope: f.scope,
		applied: map[string]identity.Version{}, pending: map[string]pendingUpdate{},
		tombstones: map[string]tombstone{},
	}
	f.waiting = &waitList{cfg: shared, entries: map[string]waitingEntry{}, dropped: keySet{}}
	f.own = &ownKeyTracker{cfg: shared, scope: f.scope, keys: map[string]struct{}{}}
	f.loss = newDataLoss(f)
	return f
}

// State is a Follower's state, for status output.
type State struct {
	Synced bool
	// Restored is true while the entries, including Info, are the previous
	// run's, because etcd has not synced yet.
	Restored  bool
	Accepted  int
	Heartbeat time.Time
	// Ahead is how far the heartbeat writer's clock is ahead of the local
	// clock, minus the heartbeat's delivery latency.
	Ahead time.Duration
	// Lost is true while entries are retained in memory after etcd has lost its
	// data. Held is the number of those entries.
	Lost bool
	Held int
	// HeldNodes is the number of lost nodes that have not registered again.
	HeldNodes int
	Info      *identity.ClusterInfo
	// Announced is the cluster's most recently published description. If
	// Overlaps is true, it has not yet replaced Info, because one of its CIDRs
	// needs an alias.
	Announced *identity.ClusterInfo
	Overlaps  bool
	// Switching is true until the tables have the last change of the real IPs.
	Switching bool
}

// Standing returns how the entries in the tables relate to etcd.
func (s State) Standing() standing.State {
	switch {
	case s.Synced:
		return standing.Listed(s.Held == 0)
	case s.Restored:
		return standing.Restored
	}
	return standing.Unknown
}

// State returns the follower's state as of the last batch.
func (f *Follower) State() State {
	var want addressing
	if f.Claims != nil {
		want = f.Claims.addressingOf(f.Cluster)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return State{
		Synced: f.synced, Accepted: f.count, Heartbeat: f.heartbeat, Ahead: f.ahead, Lost: f.lost,
		Held: f.held, HeldNodes: f.heldNodes, Info: f.cluster,
		Announced: f.announced, Overlaps: f.overlaps,
		Restored:  f.restored && !f.synced && f.cluster != nil,
		Switching: hasRealIPs(f.addressing, want) && !f.addressing.equal(want),
	}
}

// Run watches etcd until ctx is done. The tables keep their contents during an
// etcd outage.
func (f *Follower) Run(ctx context.Context) error {
	defer f.Journal.Close()
	defer f.imports.stopListing()
	defer f.waiting.stopListing()
	watch := f.Store.Watch(ctx, kvstore.Prefix)
	tick := time.NewTimer(waitGrace / 2)
	defer tick.Stop()
	started := time.Now()

	// The saved state is needed only if etcd is late, so its first batch ends the
	// checks.
	var checkRestore <-chan time.Time
	if f.Journal.Size() > 0 {
		checkRestore = time.After(restorePoll)
	}

	for {
		select {
		case batch, ok := <-watch:
			if !ok {
				if ctx.Err() == nil {
					return fmt.Errorf("watch the etcd of cluster %s: %w",
						f.Cluster, kvstore.ErrClosed)
				}
				return nil
			}
			checkRestore = nil
			f.apply(batch)
			if f.Applied != nil {
				f.Applied(batch)
			}
		case now := <-checkRestore:
			if f.restoreDue(now.Sub(started)) {
				f.restore(now)
			} else {
				checkRestore = time.After(restorePoll)
			}
		case <-f.offeredCh:
			f.applyGossip(time.Now())
		case <-f.pathCh:
			f.applyPath(time.Now())
		case <-f.imports.wake:
			f.applyImport(ctx)
		case batch, open := <-f.imports.listing:
			f.applyAgain(&f.imports.secondListing, f.isNewlyImported, batch, open)
		case batch, open := <-f.waiting.listing:
			f.applyAgain(&f.waiting.secondListing, f.waiting.dropped.has, batch, open)
		case batch, open := <-f.versions.reread.listing:
			f.replaceSuperseded(batch, open)
		case now := <-tick.C:
			tick.Reset(wait.Aligned(waitGrace / 2))
			f.expireFormerAddresses(now)
			f.versions.expire(now, f.Store.Status().Connected && f.synced)
			f.loss.expire(now, f.Store.Status().Connected)
			f.dropUnconfirmed(now)
			f.versions.rereadSuperseded(ctx)
			f.followRealIPs()
			f.retryConflicts()
			f.waiting.reportOverdue(now)
			f.waiting.rereadDropped(ctx)
			f.reportDelayedSync(now)
			f.Journal.Commit(f.loss.savedRevision())
		}
	}
}

// apply applies a batch to the tables. Only a peer's listing may take more than
// one transaction; see listing.go.
func (f *Follower) apply(batch kvstore.Batch) {
	if batch.Listed && !f.listed {
		batch = f.firstListing(batch, time.Now())
	}

	lost := f.loss.detect(batch)
	f.listing = batch.Listed
	f.reportExported(batch)

	w := f.newBatchWriter()
	defer w.abort()
	for c := range changesOf(batch) {
		txn := w.txnFor(c)
		f.own.checkDispute(c)
		if c.skipped != nil && !lost {
			f.versions.observeSkipped(c.Key, c.skipped, time.Now())
		}

		if c.Kind == kvstore.EventDelete && !lost && !batch.Listed && f.scope.info != nil {
			f.loss.dismiss(txn, c.Key)
		}

		switch {
		case c.Kind == kvstore.EventPut && !f.versions.observePut(c.Key, c.Value):
			// Gossip has already withdrawn the entry, and etcd will follow.
		case c.Kind == kvstore.EventPut:
			if c.renewed && !lost && f.scope.info != nil {
				f.delete(txn, c.Key) // the deleted entry no longer counts, whatever its version
			}
			f.loss.forget(c.Key)
			f.loss.noteSuccessor(txn, c.Key, c.Value)
			f.put(txn, c.Key, c.Value)
		case (lost || f.scope.info == nil || f.loss.inherited[c.Key]) && f.loss.matters(c.Key):
			// etcd was wiped or restored. The owner did not withdraw the entry.
			f.loss.keep(txn, c.Key)
		case f.versions.observeDelete(c.Key, time.Now()):
			f.delete(txn, c.Key)
		}
	}

	f.retryWaiting(w.txn)
	f.loss.finishBatch(w.txn)
	f.commit(w.txn)
	f.report(batch)
}

// reportExported passes the events for exported keys to Exported.
func (f *Follower) reportExported(batch kvstore.Batch) {
	if f.Exported == nil {
		return
	}
	batch.Events = slices.DeleteFunc(slices.Clone(batch.Events), func(ev kvstore.Event) bool {
		return !exported(f.Cluster, ev.Key)
	})
	if batch.Listed || len(batch.Events) > 0 {
		f.Exported(batch)
	}
}

// hasRows reports whether the tables have the key's rows.
func (f *Follower) hasRows(key string) bool { return f.accepted.has(key) }

// reportDelayedSync calls Synced for an initially empty etcd, once the nodes
// have had time to fill it.
func (f *Follower) reportDelayedSync(now time.Time) {
	if f.syncAt.IsZero() || now.Before(f.syncAt) {
		return
	}
	f.syncAt = time.Time{}
	f.reportSynced()
}

func (f *Follower) reportSynced() {
	f.Journal.Put(completeKey, nil)
	f.Journal.Commit(f.loss.savedRevision())
	if f.Synced != nil {
		f.Synced()
	}
}

// report updates the state after a batch, and runs the callbacks with no locks
// held.
func (f *Follower) report(batch kvstore.Batch) {
	f.mu.Lock()
	announced := f.cluster != f.scope.info
	// An empty etcd does not count as synced until the cluster entry appears.
	f.empty = f.empty || (batch.Listed && !f.listed && f.scope.info == nil)
	f.listed = f.listed || batch.Listed
	first := !f.synced && f.listed && f.scope.info != nil
	f.synced = f.synced || first
	f.count = len(f.accepted)
	f.held = len(f.loss.orphans)
	f.heldNodes = len(f.loss.missing)
	f.cluster, f.addressing = f.scope.info, f.scope.addressing()
	f.lost = f.scope.info == nil && len(f.loss.orphans) > 0
	f.mu.Unlock()

	if announced && f.Changed != nil {
		f.Changed()
	}

	f.own.report(batch.Listed)
	switch {
	case first && f.empty && !f.Fresh:
		f.syncAt = time.Now().Add(orphanGrace)
	case first:
		f.reportSynced()
	}
}

// acceptHeartbeat records when the last heartbeat arrived, by the local clock.
func (f *Follower) acceptHeartbeat(key string, value []byte) error {
	beat, err := identity.DecodeHeartbeat(key, value)
	if err != nil {
		return err
	}

	f.mu.Lock()
	f.heartbeat = time.Now()
	if !f.listing { // a listed heartbeat may be old
		// A heartbeat from a backlog looks like one from a clock that is behind, but
		// only the clock's offset is the same the next time.
		ahead := beat.At.Sub(f.heartbeat)
		if ahead >= min(f.ahead, 0) || (ahead-f.lastAhead).Abs() < time.Second {
			f.ahead = ahead
		}
		f.lastAhead = ahead
	}
	f.mu.Unlock()
	return nil
}
