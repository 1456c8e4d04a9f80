// Package rows copies the gateway rows from the cluster's etcd into the
// agent's tables. Certificates and password hashes stay in this package,
// because bundles include tables.
//
// It must not interpret the rows.
package rows

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/kvstore"
	"causeway/kvstore/journal"
	"causeway/kvstore/standing"
	"causeway/lb/routing"
	"causeway/lb/routing/publish"
)

// maxReported is the number of rejected rows that status names.
const maxReported = 5

// Config configures [Rows].
type Config struct {
	Tables *table.Tables
	Store  kvstore.Store
	// File is where Keep saves rows for Restore.
	File string
	// Journal, if set, keeps all but the secret rows for RestoreLastKnown. Run
	// closes it.
	Journal *journal.Journal
	// AwaitSource, if set, returns once etcd's rows are known to be up to date, or false if
	// ctx ends first. Otherwise their version decides that.
	AwaitSource func(ctx context.Context) bool
	// Changed is called after Listed or Complete has changed. It may be nil.
	Changed func()
	Log     *slog.Logger
}

// Rows is the source of the gateway tables.
type Rows struct {
	cfg          Config
	certificates Certificates
	// blocking is true while Await has no saved rows to fall back on.
	blocking atomic.Bool

	// loaded is true if Restore has read Config.File. distrust is true if that is gone, and
	// had access controls: an etcd without rows has then lost them too.
	loaded, distrust bool
	// advanced wakes Keep when the state changes.
	advanced chan struct{}
	// firstListing is closed once etcd has been read.
	firstListing chan struct{}

	mu    sync.Mutex
	state standing.State
	// marked is true while etcd has routing.SyncedKey, and version is the last one applied.
	marked  bool
	version int64
	// hadAll is true once this agent has read all rows. restoredAll is true if the previous
	// one had, and its journal was restored.
	hadAll, restoredAll bool
	// heldSince is when the wait for up-to-date rows began, or zero.
	heldSince time.Time
	// inUse holds the keys of all rows.
	inUse map[routing.Key]struct{}
	// missing holds the rows that are in use although etcd no longer has them.
	// They are deleted when routing.SyncedKey exists.
	missing  map[routing.Key]struct{}
	rejected map[string]error // by etcd key
}

// New returns a source that has read nothing yet.
func New(cfg Config) *Rows {
	return &Rows{
		cfg: cfg, advanced: make(chan struct{}, 1), firstListing: make(chan struct{}),
		inUse: map[routing.Key]struct{}{}, missing: map[routing.Key]struct{}{}, rejected: map[string]error{},
	}
}

// Certificates returns the secret rows that the others refer to.
func (r *Rows) Certificates() *Certificates { return &r.certificates }

// Listed reports whether etcd has been read once. The tables then hold all of
// etcd's rows, which are incomplete if it has lost its data.
func (r *Rows) Listed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.IsListed()
}

// FirstListing returns a channel that is closed once Listed is true.
func (r *Rows) FirstListing() <-chan struct{} { return r.firstListing }

// Complete reports whether the tables hold every row, so that entries without a
// row may be deleted from the kernel and from a running proxy. It is never true in
// a cluster that has had no gateway controller.
func (r *Rows) Complete() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state == standing.Current && r.marked
}

// Whole reports whether the rows have ever been complete. They may be outdated
// since, but none is missing.
func (r *Rows) Whole() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.hadAll
}

// apply writes a batch in one transaction, and reports whether Listed or
// Complete has changed.
func (r *Rows) apply(batch kvstore.Batch) (changed bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.cfg.Tables
	txn := t.DB.WriteTxn(t.Gateways, t.GatewayListeners, t.GatewayRoutes, t.Announcements)
	defer txn.Abort()

	if batch.Listed {
		r.beginListing()
	}
	marked := r.marked && !batch.Listed
	for _, e := range batch.Events {
		if e.Key == routing.SyncedKey {
			marked = e.Kind == kvstore.EventPut
			r.noteVersion(e)
		} else if err := r.event(txn, e); err != nil {
			return false, err
		}
	}

	var gone []routing.Key
	if marked {
		gone = slices.Collect(maps.Keys(r.missing))
		clear(r.missing)
	}
	for _, key := range gone {
		if err := r.remove(txn, key); err != nil {
			return false, err
		}
		r.cfg.Journal.Delete(key.String())
	}

	r.cfg.Journal.Commit(batch.Revision) // before the kernel and the proxies change
	txn.Commit()
	// A secret row outlives the rows that refer to it.
	for _, key := range gone {
		if key.Table.Secret() {
			r.certificates.apply(routing.Change{Gone: &key})
		}
	}

	// A cluster that has never had a leader has no mark, and no rows either.
	state := standing.Listed(len(r.missing) == 0)
	changed = state != r.state || marked != r.marked
	if !r.state.IsListed() {
		close(r.firstListing)
	}
	r.state = state
	r.marked = marked
	r.hadAll = r.hadAll || marked
	return changed, nil
}

// beginListing counts all rows as missing, until the listing has them.
func (r *Rows) beginListing() {
	if !r.state.Usable() {
		r.cfg.Journal.Reset()
	}
	r.missing = maps.Clone(r.inUse)
	r.heldSince = time.Time{}
	clear(r.rejected)
}

func (r *Rows) noteVersion(e kvstore.Event) {
	if e.Kind == kvstore.EventPut {
		r.version = publish.VersionOf(e.Value)
		r.cfg.Journal.Put(e.Key, e.Value)
	}
}

func (r *Rows) event(txn statedb.WriteTxn, e kvstore.Event) error {
	delete(r.rejected, e.Key)
	key, keyErr := routing.ParseKey(e.Key)
	if e.Kind == kvstore.EventDelete {
		if keyErr == nil {
			r.missing[key] = struct{}{}
		}
		return nil
	}
	delete(r.missing, key)
	change, err := routing.Decode(e.Key, e.Value)
	if err != nil {
		r.cfg.Log.Warn("gateway row rejected", "reason", err)
		r.rejected[e.Key] = err
		return nil
	}
	if !key.Table.Secret() {
		r.cfg.Journal.Put(e.Key, e.Value)
	}
	return r.put(txn, change)
}

func (r *Rows) put(txn statedb.WriteTxn, c routing.Change) (err error) {
	r.inUse[c.Key()] = struct{}{}

	t := r.cfg.Tables
	switch c.Key().Table {
	case routing.Gateways:
		_, err = table.Put(txn, t.Gateways, c.Gateway, table.Equal)
	case routing.ListenerLists:
		_, err = table.Put(txn, t.GatewayListeners, c.Listeners, table.Equal)
	case routing.Routes:
		_, err = table.Put(txn, t.GatewayRoutes, c.Route, table.Equal)
	case routing.Announcements:
		_, err = table.Put(txn, t.Announcements, c.Announcement, table.Equal)
	case routing.Certificates, routing.Passwords:
		r.certificates.apply(c)
	}
	return err
}

func (r *Rows) remove(txn statedb.WriteTxn, key routing.Key) error {
	delete(r.inUse, key)

	t := r.cfg.Tables
	id := key.ID.String()
	switch key.Table {
	case routing.Gateways:
		return table.Remove(txn, t.Gateways, id)
	case routing.ListenerLists:
		return table.Remove(txn, t.GatewayListeners, id)
	case routing.Routes:
		return table.Remove(txn, t.GatewayRoutes, id)
	case routing.Announcements:
		return table.Remove(txn, t.Announcements, id)
	}
	return nil
}

// Problems describes the rows that are rejected, or that etcd has lost.
func (r *Rows) Problems() (problems problem.List) {
	r.mu.Lock()
	defer r.mu.Unlock()
	keys := slices.Sorted(maps.Keys(r.rejected))
	for _, key := range keys[:min(len(keys), maxReported)] {
		problems = append(problems, problem.New(problem.Gateway,
			"a gateway row is ignored, and its previous version, if any, stays in use: %.600s",
			r.rejected[key]).
			Advise("check that the controller and the agents run the same release").
			About(problem.Object, key))
	}
	if more := len(keys) - maxReported; more > 0 {
		problems = append(problems, problem.New(problem.Gateway, "%d more gateway rows are ignored", more))
	}

	held := !r.heldSince.IsZero() && time.Since(r.heldSince) > heldTimeout && r.cfg.Store.Status().Connected
	switch {
	case !r.blocking.Load():
	case r.state.IsListed() && r.distrust:
		problems = append(problems, problem.New(problem.Gateway,
			"this node and etcd have both lost the Services' access controls, so it serves no Services").
			Fix("check that the controller runs; to do without them, remove %s* and restart the agent",
				r.cfg.File))
	case held || r.cfg.Store.Status().LastError != "":
		problems = append(problems, problem.New(problem.Gateway,
			"this node serves no Services until it has read their access controls from etcd"))
	}

	if held {
		problems = append(problems, problem.New(problem.Gateway,
			"etcd's gateway rows are outdated, so this node keeps its routes and access controls until "+
				"they are written again").
			Fix("check that the controller runs or, outside Kubernetes, see the other problems").
			Began(r.heldSince))
	} else if r.state == standing.Lost {
		problems = append(problems, problem.New(problem.Gateway,
			"etcd has lost %d gateway rows, which stay in use until the gateway's configuration is "+
				"written again; nodes that join meanwhile lack their access controls", len(r.missing)).
			Advise("check that the controller runs or, outside Kubernetes, restore a backup or apply all "+
				"objects again"))
	}
	return problems
}
