package etcd

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/quota"
)

// quotaRelistDelay is the minimum time between a listing and a relist that only
// fills released quota.
const quotaRelistDelay = 3 * time.Second

// Watch implements Store.
func (e *etcd) Watch(ctx context.Context, prefix string) <-chan kvstore.Batch {
	return e.startWatch(ctx, prefix, e)
}

// source is where a watch gets its listings and changes.
type source interface {
	// pageSizerFor returns the sizer for a new listing.
	pageSizerFor(ctx context.Context) pageSizer
	pageFor(ctx context.Context, from, end string, revision, limit int64) (*clientv3.GetResponse, error)
	streamFor(ctx context.Context, w *watch, generation <-chan struct{}) error
}

func (e *etcd) pageSizerFor(context.Context) pageSizer { return e.newPageSizer() }

func (e *etcd) pageFor(ctx context.Context, from, end string, revision, limit int64) (*clientv3.GetResponse, error) {
	return e.page(ctx, from, end, revision, limit)
}

func (e *etcd) streamFor(ctx context.Context, w *watch, generation <-chan struct{}) error {
	return w.stream(ctx, generation)
}

func (e *etcd) startWatch(ctx context.Context, prefix string, from source) <-chan kvstore.Batch {
	out := make(chan kvstore.Batch)
	started := e.spawn(func() {
		defer close(out)
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(e.ctx, cancel)()
		w := &watch{etcd: e, source: from, prefix: prefix, out: out, ended: ctx.Done(), keys: quota.NewTracker(e.quota)}
		defer e.tracker.forget(w)
		w.run(ctx)
	})
	if !started {
		close(out)
	}
	return out
}

// watch implements one call of Watch. It lists, follows the changes from that
// revision, and relists when it cannot continue.
type watch struct {
	*etcd
	source source
	prefix string
	out    chan<- kvstore.Batch
	ended  <-chan struct{}
	keys   *quota.Tracker
	// revision is the revision up to which all changes were delivered.
	revision int64
	// listed is the generation of the store that was last listed, at listedAt.
	listed   <-chan struct{}
	listedAt time.Time
	// relist ends follow. quotaTimer calls it after quota was released, and is
	// nil otherwise.
	relist     func()
	quotaTimer *time.Timer
}

func (w *watch) run(ctx context.Context) {
	forQuota := false // the listing only fills released quota
	for ctx.Err() == nil {
		generation := w.tracker.currentGeneration()
		l, revision, rest, ok := w.listWithRetry(ctx, w.listed == nil || w.listed == generation)
		if !ok {
			return
		}
		if generation != w.tracker.currentGeneration() {
			continue // the listing may mix two stores
		}
		w.listed = generation
		w.listedAt = time.Now()
		w.revision = revision
		batch := kvstore.Batch{Events: l.Finish(revision, rest), Listed: true, Revision: revision}
		w.tracker.recordExcess(w, w.keys.Excess)
		// Such a listing is delivered only if it found changes.
		if (!forQuota || len(batch.Events) > 0) && !w.deliver(batch) {
			return
		}
		forQuota = w.follow(ctx, generation)
		// After a restore or a long outage, all nodes have to list at the same time.
		wait.Sleep(ctx, w.nodeCount.delay(listSpread, maxListSpread))
	}
}

// listWithRetry lists until it succeeds. After a timeout or a lost connection, it
// resumes at the next key and the same revision. ok is false if ctx ended.
func (w *watch) listWithRetry(ctx context.Context, sameStore bool) (l *quota.Listing, revision int64, rest int, ok bool) {
	l = w.keys.List(sameStore)
	c := newCursor(w.prefix, w.source.pageSizerFor(ctx))
	generation := w.tracker.currentGeneration()
	for pause := minBackoff; ; {
		from := c.from
		rest, err := w.listPages(ctx, w.source.pageFor, c, func(page []kvstore.Entry) (enough bool) {
			for _, entry := range page {
				l.Add(entry)
			}
			return l.Enough()
		})
		w.tracker.recordWatchError(w, err)
		if err == nil {
			return l, c.revision, rest, true
		}
		if resumable(err) && c.from != from {
			pause = minBackoff
		}
		pause, ok = w.backOff(ctx, pause, err)
		if !ok {
			return nil, 0, 0, false
		}
		if now := w.tracker.currentGeneration(); !resumable(err) || now != generation {
			l, c, generation = w.keys.List(sameStore), newCursor(w.prefix, c.size), now
		}
	}
}

// backOff pauses after err, and returns the next pause. ok is false if ctx ended. A
// denied watch backs off up to deniedInterval, but retries as soon as a health check
// succeeds.
func (w *watch) backOff(ctx context.Context, pause time.Duration, err error) (next time.Duration, ok bool) {
	limit := maxBackoff
	var allowed <-chan struct{}
	if denied(err) {
		limit, allowed = deniedInterval, w.tracker.accessRestored()
		w.checkHealth()
	}
	timer := time.NewTimer(jitter(pause))
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return 0, false
	case <-allowed:
		return minBackoff, true
	case <-timer.C:
		return min(2*pause, limit), true
	}
}

// follow delivers changes until ctx ends or a relist is needed: the next revision
// was compacted, quota was released, or etcd was replaced, which closes generation.
// After other errors, such as a lost connection, it resumes from its revision. It
// returns whether it ended because of released quota.
//
// An etcd counts as replaced if it has another cluster ID or a lower revision, or allows
// access after denying it, because a rebuilt one may have passed the old revision.
func (w *watch) follow(ctx context.Context, generation <-chan struct{}) (forQuota bool) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	w.spawn(func() {
		select {
		case <-generation:
			cancel()
		case <-ctx.Done():
		}
	})
	w.relist = cancel
	w.quotaTimer = nil
	defer func() { forQuota = w.quotaTimer != nil && !w.quotaTimer.Stop() }()
	w.scheduleQuotaRelist()
	for pause := minBackoff; ; {
		start := w.revision
		err := w.source.streamFor(ctx, w, generation)
		if ctx.Err() != nil || errors.Is(err, rpctypes.ErrCompacted) || tooLarge(err) {
			return false
		}
		if w.revision != start {
			pause = minBackoff
		}
		w.tracker.recordWatchError(w, err)
		if errors.Is(err, errRerouted) {
			pause = minBackoff
		} else if w.nodeCount.large() {
			w.checkHealth() // no periodic probe would notice a member without a leader
		}
		ok := false
		pause, ok = w.backOff(ctx, pause, err)
		if !ok {
			return false
		}
	}
}

// scheduleQuotaRelist makes follow end, now or after a pause, if omitted keys
// may fit.
func (w *watch) scheduleQuotaRelist() {
	if w.quotaTimer == nil && w.keys.WantsListing() {
		w.quotaTimer = time.AfterFunc(max(0, quotaRelistDelay-time.Since(w.listedAt)), w.relist)
	}
}

// deliver gives up only when the watch ends, and not when its stream does: the
// batch already counts as seen, so no later stream or listing would repeat it.
func (w *watch) deliver(b kvstore.Batch) bool {
	select {
	case w.out <- b:
		return true
	case <-w.ended:
		return false
	}
}
