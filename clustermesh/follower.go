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

// orphanGrace is how long entries of a node outlive the loss of a whole store once the
// node has published anew, so that what it is still writing is not taken for gone.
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

	// info is what the cluster says about itself; nothing else is accepted before it is known.
	info *identity.ClusterInfo
	// pods are its pod ranges as they are called here, by renaming, which gossip reads too.
	pods     []netip.Prefix
	renaming atomic.Pointer[identity.Aliases]
	// ranges is Node.Ranges for its nodes, if it is routed by address.
	ranges identity.Aliases
	// accepted are the keys whose rows are in the tables.
	accepted keySet
	// waiting are entries that were not accepted, refused or too early, with their values, so
	// that they can be judged again when what they depend on changes.
	waiting      map[string]waitingEntry
	waitingBytes int
	// own are the keys that the own cluster's store holds in this node's name.
	own map[string]struct{}
	// changed is set when something that waiting entries may depend on has changed; others has changed when that
	// came from elsewhere.
	changed bool
	others  others
	// slices are the versions of accepted slices and claims; rows of nodes and addresses have their own.
	slices map[string]identity.Version
	// revision of the store that the last batch brought, listing: the batch being applied is one.
	revision int64
	listing  bool
	// disputed are own keys that the batch shows as somebody else left them.
	disputed []string
	// ownDue: Own has not been told about the last listing with the cluster known.
	ownDue bool
	// empty: the first listing did not even have the cluster's entry. syncAt is when it counts as read in full then.
	empty  bool
	syncAt time.Time
	// marks are the nodes whose synced mark is in the store, and identity.ServicesMark if the cluster's is.
	marks map[string]time.Time
	// orphans are entries whose store was lost: gone from it, but not by their owner's will.
	orphans map[string]struct{}

	// news wakes the loop when gossip has offered something.
	news chan struct{}

	mu sync.Mutex
	// offered is what gossip has brought and nobody has looked at; pending what the store has not shown yet; gone what
	// was deleted lately. slices, above, is written under mu too, since Known asks for it.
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
		Synced: f.synced, Accepted: f.count, Heartbeat: f.heartbeat, Ahead: f.ahead, Lost: f.lost, Held: f.held, Info: f.cluster,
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
			f.judgeForOthers()
			f.showWaiting(now)
			f.settle(now)
		}
	}
}

// apply brings the tables to what the batch says, in one transaction.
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
			// Gossip has said meanwhile that it is gone, and the store is about to.
		case c.Kind == kv.EventPut:
			if c.renewed && !lost && f.info != nil {
				f.delete(txn, c.Key) // the owner's older word counts no more, whatever its version
			}
			delete(f.orphans, c.Key)
			f.put(txn, c.Key, c.Value)
		case (lost || f.info == nil) && f.holds(c.Key):
			// The store was emptied or restored. Its owners have withdrawn nothing.
			f.orphans[c.Key] = struct{}{}
		case f.storeDelete(c.Key, time.Now()):
			f.delete(txn, c.Key)
		}
	}
	f.judgeAgain(txn)
	txn.Commit()
	f.report(batch)
}

// reportExported hands on what the store says of what the cluster has for others.
func (f *Follower) reportExported(batch kv.Batch) {
	if f.Exported == nil {
		return
	}
	batch.Events = slices.DeleteFunc(slices.Clone(batch.Events), func(ev kv.Event) bool { return !exported(f.Cluster, ev.Key) })
	if batch.Listed || len(batch.Events) > 0 {
		f.Exported(batch)
	}
}

// holds tells whether the tables have the key's rows.
func (f *Follower) holds(key string) bool { return f.accepted.has(key) }

// noteLoss tells, before anything of a batch is applied, whether the store was emptied or restored, which decides
// how the batch's deletions are read: its revision went back, or it lost its own name.
func (f *Follower) noteLoss(batch kv.Batch) bool {
	lost := batch.Listed && batch.Revision < f.revision
	f.revision = batch.Revision
	for _, ev := range batch.Events {
		if ev.Key == identity.ClusterKey && ev.Kind == kv.EventDelete && f.info != nil {
			lost, f.info = true, nil
		}
	}
	if lost {
		f.Log.Warn("etcd was wiped or restored; keeping missing entries until their owners republish them", "cluster", f.Cluster, "entries", len(f.accepted))
		clear(f.marks)
	}
	return lost
}

// noteDispute notes a key that this node has written, and that somebody else has changed or deleted since.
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

// dropOrphans removes what nodes, and whoever publishes the cluster's services, have not renewed although they have published again after the loss of
// their store.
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

// settle says that the store has been read in full, once its owners had time to fill it.
func (f *Follower) settle(now time.Time) {
	if f.syncAt.IsZero() || now.Before(f.syncAt) {
		return
	}
	f.syncAt = time.Time{}
	if f.Synced != nil {
		f.Synced()
	}
}

// report says what has come of a batch, to status and to whom it concerns. No locks are held.
func (f *Follower) report(batch kv.Batch) {
	f.mu.Lock()
	announced := f.cluster != f.info
	// An empty store has said nothing: there is no sync without the cluster's own entry.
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

// reportOwn says what the own cluster's store holds in this node's name.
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

// ownKeys lists the keys that the store holds in this node's name.
func (f *Follower) ownKeys() []string {
	keys := slices.Sorted(maps.Keys(f.own))
	if f.info != nil {
		keys = append(keys, identity.ClusterKey)
	}
	return keys
}

// acceptHeartbeat notes when the channel last carried a new heartbeat, by this node's own clock.
func (f *Follower) acceptHeartbeat(key string, value []byte) error {
	beat, err := identity.DecodeHeartbeat(key, value)
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.heartbeat = time.Now()
	if !f.listing { // one that was there before may have been for long
		f.ahead = beat.At.Sub(f.heartbeat)
	}
	f.mu.Unlock()
	return nil
}

// change is what has become of a key in a batch.
type change struct {
	kv.Event
	// renewed: an entry that belongs to a node was deleted, and then written anew.
	renewed bool
	// skipped is the last value that the batch wrote to such an entry, if it then
	// deleted the entry.
	skipped []byte
}

// changesOf yields a batch's changes in the order of newest. A listing has each
// key once and may have a million, so it is sorted without a copy of its events,
// and each is cleared after use, so that it can be freed while the tables grow.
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

// newest keeps the last event of every key, in an order in which what others depend on comes
// first: the cluster, its nodes, then the rest.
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

// ofNode tells whether an entry has a version.
func ofNode(key string) bool {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, kv.Prefix), "/")
	return kind == "nodes" || kind == "addresses" || kind == "claims" || kind == "slices"
}

// rank orders puts from the cluster down to addresses and deletions the other way round, puts first.
func rank(ev kv.Event) int {
	if ev.Kind == kv.EventDelete {
		return 20 - rankKey(ev.Key)
	}
	return rankKey(ev.Key)
}

var kindRanks = map[string]int{"cluster": 0, "numbers": 1, "nodes": 2, "identities": 3, "services": 4, "addresses": 5, "claims": 5, "slices": 6, "synced": 7}

// rankKey orders keys by what others depend on.
func rankKey(key string) int {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, kv.Prefix), "/")
	r, ok := kindRanks[kind]
	if !ok {
		return 8
	}
	return r
}
