package identity

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"causeway/kvstore"
)

// Allocator assigns identities to label sets through the cluster's etcd, so
// that the same labels have the same identity on every node. It
// reference-counts local use of each identity. A node records its use with a
// reference key attached to its lease, and an identity without references is
// freed.
//
// Every write is conditional on the preceding read, so any number of nodes can
// allocate at the same time. An Allocator is safe for concurrent use.
type Allocator struct {
	registry registry
	log      *slog.Logger
	rejected atomic.Uint64

	mu   sync.Mutex // guards uses and use.waiting; never held during a request
	uses map[string]*use

	// observed is set by the first Observe. touched holds the keys that have
	// changed since the last Reconcile, and recheck is set if any key may have
	// changed. All are guarded by mu.
	observed, recheck bool
	touched           map[string]bool

	sweep   sync.Mutex       // serializes Sweep, guards orphans
	orphans map[Number]int64 // key revisions of the identities unreferenced in the last sweep
}

// use tracks this node's use of one label set.
type use struct {
	labels  Labels
	sem     chan struct{} // lock of capacity 1; guards etcd requests for labels and the fields below
	waiting int           // goroutines that hold or await sem; guarded by Allocator.mu

	number Number // 0 if unknown or released; a release is pending if count is 0
	count  int    // local users
	stored bool   // this process has written the reference
}

// NewAllocator returns an Allocator for a node. It does not contact etcd.
func NewAllocator(store kvstore.Store, cluster string, id ClusterID, node string, log *slog.Logger) *Allocator {
	return &Allocator{
		registry: registry{store: store, cluster: cluster, id: id, node: node},
		log:      log,
		uses:     map[string]*use{},
		touched:  map[string]bool{},
	}
}

// Allocate returns the identity for labels and increments its local reference
// count. It contacts etcd only if the node is not already using the labels. It
// returns kvstore.ErrUnavailable if etcd does not respond, and ErrExhausted if
// the cluster has no free identity.
func (a *Allocator) Allocate(ctx context.Context, labels Labels) (Number, error) {
	u, err := a.lock(ctx, labels)
	if err != nil {
		return 0, err
	}
	defer a.unlock(u)
	if u.count == 0 {
		n, err := a.registry.allocate(ctx, labels, u.number)
		u.number = n
		u.stored = err == nil
		if errors.Is(err, ErrExhausted) {
			a.rejected.Add(1)
		}
		if err != nil {
			return 0, fmt.Errorf("allocating an identity for %s: %w", labels, err)
		}
	}
	u.count++
	return u.number, nil
}

// Rejected returns how often Allocate has failed with ErrExhausted.
func (a *Allocator) Rejected() uint64 { return a.rejected.Load() }

// Adopt increments the reference count for labels already known to have
// identity n. It is used for endpoints restored from disk and, during an etcd
// outage, for new endpoints whose labels another node uses. It does not contact
// etcd; Reconcile updates etcd later. Adopt returns the identity to use, which
// differs from n if this node already uses another one for the labels.
func (a *Allocator) Adopt(ctx context.Context, labels Labels, n Number) (Number, error) {
	if !n.Valid() || n.Cluster() != a.registry.id {
		return 0, fmt.Errorf("adopting identity %d for %s: it does not belong to cluster %d",
			uint32(n), labels, a.registry.id)
	}
	u, err := a.lock(ctx, labels)
	if err != nil {
		return 0, err
	}
	defer a.unlock(u)
	if u.count == 0 {
		u.number = n
		u.stored = false
	}
	u.count++
	return u.number, nil
}

// Release decrements the reference count for labels. At zero it deletes the
// node's reference key, and frees the identity if no other node references it.
// If etcd does not respond, Release returns an error, but the count is still
// decremented and Reconcile retries the deletion.
func (a *Allocator) Release(ctx context.Context, labels Labels) error {
	u, err := a.lock(ctx, labels)
	if err != nil {
		return err
	}
	defer a.unlock(u)
	if u.count == 0 {
		return fmt.Errorf("releasing the identity of %s: this node does not use it", labels)
	}
	u.count--
	if u.count > 0 {
		return nil
	}
	return a.releaseRef(ctx, u)
}

// releaseRef deletes the node's reference. On failure u.number stays set, so that
// Reconcile retries.
func (a *Allocator) releaseRef(ctx context.Context, u *use) error {
	if err := a.registry.unref(ctx, u.number); err != nil {
		return fmt.Errorf("releasing identity %d of %s: %w", uint32(u.number), u.labels, err)
	}
	n := u.number
	u.number = 0
	u.stored = false
	if err := a.registry.collect(ctx, u.labels, n); err != nil {
		a.log.Debug("failed to delete an unreferenced identity; a later sweep will collect it",
			"identity", n, "error", err)
	}
	return nil
}

// Renumbered reports that labels in use have a new identity. While this node
// could not reach etcd, either the old identity was reassigned or the labels
// were allocated another one.
type Renumbered struct {
	Labels   Labels
	Old, New Number
}

// Observe takes every batch of a watch that covers the cluster's identities.
// Reconcile then reads only the identities whose keys have changed.
func (a *Allocator) Observe(batch kvstore.Batch) {
	a.mu.Lock()
	defer a.mu.Unlock()
	// A listing does not report a key that was lost before the watch had seen it.
	a.observed = true
	a.recheck = a.recheck || batch.Listed
	if a.recheck {
		return
	}
	identities := IdentitiesPrefix(a.registry.cluster)
	refs := refsPrefix(a.registry.cluster)
	own := "/" + a.registry.node
	for _, ev := range batch.Events {
		isRef := strings.HasPrefix(ev.Key, refs)
		if (isRef && ev.Kind == kvstore.EventDelete && strings.HasSuffix(ev.Key, own)) ||
			(!isRef && strings.HasPrefix(ev.Key, identities)) {
			a.touched[ev.Key] = true
		}
	}
}

// Reconcile updates etcd to match the identities in use on this node. It writes
// adopted and lost references and retries failed releases. Call it
// periodically, and when etcd becomes available after startup or an outage. The
// caller must move the affected endpoints to the returned identities. Reconcile
// stops at the first failed request and returns the changes so far.
func (a *Allocator) Reconcile(ctx context.Context) ([]Renumbered, error) {
	a.mu.Lock()
	known := make([]Labels, 0, len(a.uses))
	for _, key := range slices.Sorted(maps.Keys(a.uses)) {
		known = append(known, a.uses[key].labels)
	}
	all := a.recheck || !a.observed
	touched := a.touched
	a.recheck = false
	a.touched = map[string]bool{}
	a.mu.Unlock()
	doubtful := func(labels Labels, n Number) bool {
		return all || touched[LabelsKey(a.registry.cluster, labels)] ||
			touched[RefKey(a.registry.cluster, n, a.registry.node)]
	}

	var changes []Renumbered
	for _, labels := range known {
		change, err := a.reconcile(ctx, labels, doubtful)
		if change != nil {
			changes = append(changes, *change)
		}
		if err != nil {
			a.mu.Lock()
			a.recheck = true
			a.mu.Unlock()
			return changes, fmt.Errorf("reconciling the identity of %s: %w", labels, err)
		}
	}
	return changes, nil
}

func (a *Allocator) reconcile(
	ctx context.Context, labels Labels, doubtful func(Labels, Number) bool,
) (*Renumbered, error) {
	u, err := a.lock(ctx, labels)
	if err != nil {
		return nil, err
	}
	defer a.unlock(u)
	switch {
	case u.number == 0:
		return nil, nil
	case u.count == 0:
		return nil, a.releaseRef(ctx, u)
	case u.stored && !doubtful(labels, u.number):
		return nil, nil
	case u.stored:
		if ok, err := a.registry.isStored(ctx, labels, u.number); ok || err != nil {
			return nil, err
		}
	}
	old := u.number
	u.stored = false
	n, err := a.registry.allocate(ctx, labels, old)
	if err != nil {
		return nil, err
	}
	u.number = n
	u.stored = true
	if n == old {
		return nil, nil
	}
	a.log.Warn("identity has changed", "labels", labels, "old", old, "new", n)
	if err := a.registry.unref(ctx, old); err != nil {
		a.log.Debug("failed to delete the reference to the old identity; it expires with its lease",
			"identity", old, "error", err)
	}
	return &Renumbered{Labels: labels, Old: old, New: n}, nil
}

// Sweep garbage-collects unreferenced identities left by crashed nodes, and
// returns how many it freed. An identity must be unreferenced in two
// consecutive sweeps, so the interval between calls should exceed the longest
// outage that nodes must survive without renumbering.
func (a *Allocator) Sweep(ctx context.Context) (int, error) {
	a.sweep.Lock()
	defer a.sweep.Unlock()
	found, err := a.registry.orphans(ctx)
	if err != nil {
		return 0, fmt.Errorf("sweeping identities of cluster %s: %w", a.registry.cluster, err)
	}
	seen := a.orphans
	a.orphans = make(map[Number]int64, len(found))
	collected := 0
	for _, o := range found {
		if revision, ok := seen[o.Number]; !ok || revision != o.revision {
			a.orphans[o.Number] = o.revision
			continue
		}
		ok, err := a.registry.remove(ctx, o)
		if err != nil {
			return collected, fmt.Errorf("sweeping identity %d: %w", uint32(o.Number), err)
		}
		if ok {
			collected++
		}
	}
	return collected, nil
}

// lock locks the use of labels. The caller must unlock it with unlock.
func (a *Allocator) lock(ctx context.Context, labels Labels) (*use, error) {
	if err := CheckLabels(labels); err != nil {
		return nil, fmt.Errorf("identity of %s: %w", quote(labels.String()), err)
	}
	key := labels.String()
	a.mu.Lock()
	u, ok := a.uses[key]
	if !ok {
		u = &use{labels: maps.Clone(labels), sem: make(chan struct{}, 1)}
		a.uses[key] = u
	}
	u.waiting++
	a.mu.Unlock()

	select {
	case u.sem <- struct{}{}:
		return u, nil
	case <-ctx.Done():
		a.mu.Lock()
		a.forget(u)
		a.mu.Unlock()
		return nil, fmt.Errorf("waiting for the identity of %s: %w", labels, ctx.Err())
	}
}

// unlock unlocks u.
func (a *Allocator) unlock(u *use) {
	a.mu.Lock()
	defer a.mu.Unlock()
	<-u.sem
	a.forget(u)
}

// forget decrements u.waiting and drops u if it is no longer needed. A use with
// waiters is never dropped, so number can be read without holding sem once
// there are none. The caller must hold mu.
func (a *Allocator) forget(u *use) {
	u.waiting--
	if u.waiting == 0 && u.count == 0 && u.number == 0 {
		delete(a.uses, u.labels.String())
	}
}
