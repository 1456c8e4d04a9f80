package rows

import (
	"context"
	"fmt"
	"slices"
	"time"

	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb/routing"
	"causeway/lb/routing/publish"
)

// An etcd that was restored, or refilled by a stale node, has rows that look complete but
// lack the newest access controls. So every listing must first prove to be up to date.

// heldTimeout is how long that may take before status reports it, and before a starting
// agent falls back on its journal.
const heldTimeout = time.Second

// Run keeps the tables in sync with etcd until ctx is done.
func (r *Rows) Run(ctx context.Context) error {
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.cfg.Journal.Close()
	}()

	for again := true; again; {
		if !r.awaitSource(ctx) {
			return nil
		}
		var err error
		if again, err = r.watch(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *Rows) awaitSource(ctx context.Context) bool {
	if r.cfg.AwaitSource == nil {
		return true
	}

	r.hold()
	fallback := time.AfterFunc(heldTimeout, func() {
		if r.cfg.Store.Status().Connected { // Otherwise the follower decides when to restore.
			r.restoreOrLog()
		}
	})
	defer fallback.Stop()
	return r.cfg.AwaitSource(ctx)
}

func (r *Rows) hold() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.heldSince = time.Now()
}

func (r *Rows) restoreOrLog() {
	if err := r.RestoreLastKnown(); err != nil {
		r.cfg.Log.Error("failed to restore the gateway rows; the proxies get no updates until etcd has them", "error", err)
	}
}

// watch applies one listing and the changes after it. again is true if it needs another.
func (r *Rows) watch(ctx context.Context) (again bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	batches := r.cfg.Store.Watch(ctx, routing.RowsPrefix)

	var listing kvstore.Batch
	for !listing.Listed {
		batch, open := <-batches
		if !open {
			return false, nil
		}
		batch.Events = append(listing.Events, batch.Events...)
		listing = batch
	}

	mark := markIn(listing)
	if mark == nil || r.isOutdated(mark) {
		r.restoreOrLog() // The journal has more.
	}
	if mark != nil && r.isOutdated(mark) {
		r.hold()
		return r.awaitMark(batches), nil
	}

	for batch, open := listing, true; open; {
		if err := r.adopt(batch); err != nil {
			return false, err
		}
		batch, open = <-batches
		if batch.Listed {
			return true, nil
		}
	}
	return false, nil
}

func (r *Rows) adopt(batch kvstore.Batch) error {
	changed, err := r.apply(batch)
	if err != nil {
		return fmt.Errorf("writing gateway rows: %w", err)
	}

	if changed {
		wait.Notify(r.advanced)
	}
	if changed && r.cfg.Changed != nil {
		r.cfg.Changed()
	}
	return nil
}

func markIn(batch kvstore.Batch) *kvstore.Event {
	i := slices.IndexFunc(batch.Events, func(e kvstore.Event) bool { return e.Key == routing.SyncedKey && e.Kind == kvstore.EventPut })
	if i < 0 {
		return nil
	}
	return &batch.Events[i]
}

// isOutdated reports whether this node has had newer rows than a mark's.
func (r *Rows) isOutdated(mark *kvstore.Event) bool {
	version := publish.VersionOf(mark.Value)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.cfg.AwaitSource == nil && isOlder(version, r.version)
}

// awaitMark returns true when a leader has written the mark or etcd must be listed again,
// and false when the watch ends.
func (r *Rows) awaitMark(batches <-chan kvstore.Batch) bool {
	for batch := range batches {
		if batch.Listed {
			return true
		}
		if markIn(batch) == nil {
			continue
		}

		// A live leader is right, even if its clock is behind its predecessor's.
		r.mu.Lock()
		r.version = 0
		r.mu.Unlock()
		return true
	}
	return false
}
