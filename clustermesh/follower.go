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
	"iter"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/kv"
)

// orphanGrace is how long a node's missing entries are kept after etcd has lost
// its data and the node has published again, so that entries still being
// written are not taken for deleted.
const orphanGrace = 30 * time.Second

// FollowerConfig specifies the etcd to watch and the tables to update.
type FollowerConfig struct {
	// Cluster and ID identify the only cluster whose entries are accepted.
	Cluster string
	ID      identity.ClusterID
	// Path is how a peer's nodes are reached.
	Path identity.Path
	// Self is the local node. It is the source of truth for its own entries, so
	// their copies in the local etcd are not applied, only collected for Own.
	Self   identity.NodeName
	Store  kv.Store
	Tables *table.Tables
	// Refusals collects rejected entries from all channels.
	Refusals *table.Refusals
	// Synced is called once, when the tables have caught up with etcd. That is
	// after the first full listing is applied or, if etcd was empty, after a
	// delay that lets the nodes publish their entries.
	Synced func()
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
	Exported func(kv.Batch)
	// Applied, if set, is called with each batch once it is in the tables.
	// The events of a listing are zero by then; see changesOf.
	Applied func(kv.Batch)
	// Changed is called when the cluster's announced CIDRs may have changed.
	Changed func()
	// Claims is shared by all channels to prevent two clusters from claiming
	// the same CIDR.
	Claims *Claims
	Log    *slog.Logger
}

// Follower watches one cluster's etcd and applies its entries to the tables.
// The Run goroutine owns all its state, and mu guards the fields that other
// goroutines access.
type Follower struct {
	FollowerConfig
	local bool

	// info is the cluster entry. Entries that depend on it wait until it is
	// known.
	info *identity.ClusterInfo
	// pods holds the cluster's pod CIDRs with the aliases in renaming applied.
	// Gossip also reads renaming.
	pods     []netip.Prefix
	renaming atomic.Pointer[identity.Aliases]
	// ranges is Node.Ranges for its nodes, if it is routed by address.
	ranges identity.Aliases
	// accepted holds the keys whose rows are in the tables.
	accepted keySet
	// waiting holds rejected entries and those that arrived too early, so that
	// they can be validated again when their dependencies change.
	waiting      map[string]waitingEntry
	waitingBytes int
	// own holds this node's keys in the local etcd.
	own map[string]struct{}
	// changed is set when a dependency of waiting entries may have changed.
	// others detects such changes in other clusters.
	changed bool
	others  others
	// slices holds the versions of accepted slices and claims. Node and address
	// rows carry their own.
	slices map[string]identity.Version
	// revision is the etcd revision of the last batch. listing is true while a
	// listing is being applied.
	revision int64
	listing  bool
	// disputed holds this node's keys that another writer changed in this
	// batch.
	disputed []string
	// ownDue is true if Own must be called again once the cluster entry is
	// known.
	ownDue bool
	// empty is true if the first listing lacked the cluster entry. Synced is
	// then delayed until syncAt.
	empty  bool
	syncAt time.Time
	// marks records when each node's sync marker was seen in etcd. The
	// cluster's marker is under identity.ServicesMark.
	marks map[string]time.Time
	// orphans holds entries that vanished because etcd lost its data, and not
	// because their owners deleted them.
	orphans map[string]struct{}

	// news wakes Run when gossip has offered an update.
	news chan struct{}

	mu sync.Mutex
	// offered holds unprocessed gossip updates, pending those that etcd has not
	// delivered yet, and gone recent deletions. Writes to slices, above, also
	// hold mu, because Known reads it.
	offered   []News
	pending   map[string]pendingNews
	gone      map[string]goneEntry
	listed    bool
	synced    bool
	count     int
	held      int
	heartbeat time.Time
	ahead     time.Duration
	cluster   *identity.ClusterInfo
	lost      bool
	announced *identity.ClusterInfo
	overlaps  bool
}

// NewFollower returns a Follower. Call Run to start it.
func NewFollower(cfg FollowerConfig) *Follower {
	return &Follower{
		FollowerConfig: cfg,
		local:          cfg.Cluster == cfg.Self.Cluster,
		accepted:       keySet{},
		waiting:        map[string]waitingEntry{},
		own:            map[string]struct{}{},
		marks:          map[string]time.Time{},
		orphans:        map[string]struct{}{},
		slices:         map[string]identity.Version{},
		news:           make(chan struct{}, 1),
		pending:        map[string]pendingNews{},
		gone:           map[string]goneEntry{},
	}
}

// State is a Follower's state, for status output.
type State struct {
	Synced    bool
	Accepted  int
	Heartbeat time.Time
	// Ahead is how far the heartbeat writer's clock is ahead of the local
	// clock, minus the heartbeat's delivery latency.
	Ahead time.Duration
	// Lost is true while entries are retained in memory after etcd has lost its
	// data. Held is the number of those entries.
	Lost bool
	Held int
	Info *identity.ClusterInfo
	// Announced is the cluster's most recently published description. If
	// Overlaps is true, it has not yet replaced Info, because one of its CIDRs
	// needs an alias.
	Announced *identity.ClusterInfo
	Overlaps  bool
}

// State returns the follower's state as of the last batch.
func (f *Follower) State() State {
	f.mu.Lock()
	defer f.mu.Unlock()
	return State{
		Synced: f.synced, Accepted: f.count, Heartbeat: f.heartbeat, Ahead: f.ahead, Lost: f.lost,
		Held: f.held, Info: f.cluster,
		Announced: f.announced, Overlaps: f.overlaps,
	}
}

// Run watches etcd until ctx is done. The tables keep their contents during an
// etcd outage.
func (f *Follower) Run(ctx context.Context) error {
	watch := f.Store.Watch(ctx, kv.Prefix)
	tick := time.NewTicker(waitPatience / 2)
	defer tick.Stop()
	for {
		select {
		case batch, ok := <-watch:
			if !ok {
				if ctx.Err() == nil {
					return fmt.Errorf("watch the etcd of cluster %s: %w", f.Cluster, kv.ErrClosed)
				}
				return nil
			}
			if f.apply(batch); f.Applied != nil {
				f.Applied(batch)
			}
		case <-f.news:
			f.applyNews(time.Now())
		case now := <-tick.C:
			f.forget(now)
			f.dropOrphans(now)
			f.retryConflicts()
			f.showWaiting(now)
			f.settle(now)
		}
	}
}

// apply applies a batch to the tables in one transaction.
func (f *Follower) apply(batch kv.Batch) {
	lost := f.noteLoss(batch)
	f.listing = batch.Listed
	f.reportExported(batch)

	txn := f.write()
	defer txn.Abort()
	for c := range changesOf(batch) {
		f.noteDispute(c)
		if c.skipped != nil && !lost {
			f.storeSkipped(c.Key, c.skipped, time.Now())
		}
		switch {
		case c.Kind == kv.EventPut && !f.storePut(c.Key, c.Value):
			// Gossip has already withdrawn the entry, and etcd will follow.
		case c.Kind == kv.EventPut:
			if c.renewed && !lost && f.info != nil {
				f.delete(txn, c.Key) // the deleted entry no longer counts, whatever its version
			}
			delete(f.orphans, c.Key)
			f.put(txn, c.Key, c.Value)
		case (lost || f.info == nil) && f.holds(c.Key):
			// etcd was wiped or restored. The owner did not withdraw the entry.
			f.orphans[c.Key] = struct{}{}
		case f.storeDelete(c.Key, time.Now()):
			f.delete(txn, c.Key)
		}
	}
	f.retryWaiting(txn)
	txn.Commit()
	f.report(batch)
}

// reportExported passes the events for exported keys to Exported.
func (f *Follower) reportExported(batch kv.Batch) {
	if f.Exported == nil {
		return
	}
	batch.Events = slices.DeleteFunc(slices.Clone(batch.Events), func(ev kv.Event) bool {
		return !exported(f.Cluster, ev.Key)
	})
	if batch.Listed || len(batch.Events) > 0 {
		f.Exported(batch)
	}
}

// holds reports whether the tables have the key's rows.
func (f *Follower) holds(key string) bool { return f.accepted.has(key) }

// noteLoss reports whether etcd was wiped or restored: its revision went back,
// or the cluster entry was deleted. It runs before the batch is applied,
// because the result determines how deletions are handled.
func (f *Follower) noteLoss(batch kv.Batch) bool {
	lost := batch.Listed && batch.Revision < f.revision
	f.revision = batch.Revision
	for _, ev := range batch.Events {
		if ev.Key == identity.ClusterKey && ev.Kind == kv.EventDelete && f.info != nil {
			lost, f.info = true, nil
		}
	}
	if lost {
		f.Log.Warn("etcd was wiped or restored; keeping missing entries until their owners republish them",
			"cluster", f.Cluster, "entries", len(f.accepted))
		clear(f.marks)
	}
	return lost
}

// noteDispute records a key that this node published and another writer has
// since changed or deleted.
func (f *Follower) noteDispute(c change) {
	if !f.local || f.Disputed == nil {
		return
	}
	row, _, ok := f.Tables.Publications.Get(f.Tables.DB.ReadTxn(), f.Tables.Publications.ByKey(c.Key))
	if !ok || row.Status().Kind != table.Done {
		return
	}
	if c.Kind == kv.EventDelete || row.Object.Value != string(c.Value) && f.isOwn(c.Key, c.Value) {
		f.disputed = append(f.disputed, c.Key)
	}
}

// dropOrphans removes the entries that their owners, nodes or the exporter, did
// not restore when they published again after etcd lost its data.
func (f *Follower) dropOrphans(now time.Time) {
	if len(f.orphans) == 0 || f.info == nil {
		return
	}
	txn := f.write()
	defer txn.Abort()
	for key := range f.orphans {
		mark, ok := f.markOf(key)
		if !ok {
			continue
		}
		if at, marked := f.marks[mark]; marked && now.Sub(at) > orphanGrace {
			delete(f.orphans, key)
			f.delete(txn, key)
		}
	}
	txn.Commit()
	f.report(kv.Batch{})
}

// settle calls Synced for an initially empty etcd, once the nodes have had time
// to fill it.
func (f *Follower) settle(now time.Time) {
	if f.syncAt.IsZero() || now.Before(f.syncAt) {
		return
	}
	f.syncAt = time.Time{}
	if f.Synced != nil {
		f.Synced()
	}
}

// report updates the state after a batch, and runs the callbacks with no locks
// held.
func (f *Follower) report(batch kv.Batch) {
	f.mu.Lock()
	announced := f.cluster != f.info
	// An empty etcd does not count as synced until the cluster entry appears.
	f.empty = f.empty || batch.Listed && !f.listed && f.info == nil
	f.listed = f.listed || batch.Listed
	first := !f.synced && f.listed && f.info != nil
	f.synced = f.synced || first
	f.count, f.held = len(f.accepted), len(f.orphans)
	f.cluster = f.info
	f.lost = f.info == nil && len(f.orphans) > 0
	f.mu.Unlock()

	if announced && f.Changed != nil {
		f.Changed()
	}
	f.reportOwn(batch.Listed)
	switch {
	case first && f.empty:
		f.syncAt = time.Now().Add(orphanGrace)
	case first && f.Synced != nil:
		f.Synced()
	}
}

// reportOwn passes this node's keys in the local etcd to Own and Disputed.
func (f *Follower) reportOwn(listed bool) {
	if !f.local {
		return
	}
	if complete := f.info != nil; f.Own != nil && (listed || f.ownDue && complete) {
		f.ownDue = !complete
		f.Own(f.ownKeys(), complete)
	}
	if len(f.disputed) > 0 {
		keys := f.disputed
		f.disputed = nil
		f.Disputed(keys)
	}
}

// ownKeys lists this node's keys in etcd.
func (f *Follower) ownKeys() []string {
	keys := slices.Sorted(maps.Keys(f.own))
	if f.info != nil {
		keys = append(keys, identity.ClusterKey)
	}
	return keys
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
		f.ahead = beat.At.Sub(f.heartbeat)
	}
	f.mu.Unlock()
	return nil
}

// change is a batch's net effect on one key.
type change struct {
	kv.Event
	// renewed is true if a node's entry was deleted and then written again.
	renewed bool
	// skipped is the last value that the batch wrote to such an entry, if it then
	// deleted the entry.
	skipped []byte
}

// changesOf yields a batch's changes in the same order as newest. A listing has
// each key once and may have a million keys, so it is sorted without copying
// the events. Each event is cleared after use, so that its memory can be freed
// while the tables grow.
func changesOf(batch kv.Batch) iter.Seq[change] {
	if !batch.Listed {
		return slices.Values(newest(batch.Events))
	}
	return func(yield func(change) bool) {
		byRank := map[int][]int32{}
		for i, ev := range batch.Events {
			r := rank(ev)
			byRank[r] = append(byRank[r], int32(i))
		}
		for _, r := range slices.Sorted(maps.Keys(byRank)) {
			for _, i := range byRank[r] {
				if !yield(change{Event: batch.Events[i]}) {
					return
				}
				batch.Events[i] = kv.Event{}
			}
		}
	}
}

// newest returns the last event of each key, in dependency order: the cluster,
// its nodes, then the rest.
func newest(events []kv.Event) []change {
	last := make(map[string]int, len(events))
	deleted, written := map[string]bool{}, map[string][]byte{}
	for i, ev := range events {
		if ev.Kind == kv.EventDelete {
			deleted[ev.Key] = true
			if before, ok := last[ev.Key]; ok && ofNode(ev.Key) && events[before].Kind == kv.EventPut {
				written[ev.Key] = events[before].Value
			}
		} else {
			delete(written, ev.Key)
		}
		last[ev.Key] = i
	}
	out := make([]change, 0, len(last))
	for i, ev := range events {
		if last[ev.Key] == i {
			out = append(out, change{Event: ev, renewed: deleted[ev.Key] && ofNode(ev.Key), skipped: written[ev.Key]})
		}
	}
	slices.SortStableFunc(out, func(a, b change) int { return rank(a.Event) - rank(b.Event) })
	return out
}

// ofNode reports whether key is of a kind that has versioned entries.
func ofNode(key string) bool {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, kv.Prefix), "/")
	return kind == "nodes" || kind == "addresses" || kind == "claims" || kind == "slices"
}

// rank orders puts before deletions. Puts are in dependency order, and
// deletions in reverse.
func rank(ev kv.Event) int {
	if ev.Kind == kv.EventDelete {
		return 20 - rankKey(ev.Key)
	}
	return rankKey(ev.Key)
}

var kindRanks = map[string]int{
	"cluster": 0, "numbers": 1, "nodes": 2, "identities": 3, "services": 4, "addresses": 5, "claims": 5, "slices": 6,
	"synced": 7,
}

// rankKey ranks a key after the keys that it depends on.
func rankKey(key string) int {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, kv.Prefix), "/")
	r, ok := kindRanks[kind]
	if !ok {
		return 8
	}
	return r
}
