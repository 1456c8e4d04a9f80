// Package vacate keeps an IP from passing to another pod while this node may still
// balance connections to its former one.
//
// A connection to a backend carries the identity in the IP's address entry, which the
// receiver checks. That protects nothing if the entry is missing, or already the new
// pod's. So a target is programmed after its address entry, and the entry changes or
// goes only once the old targets have left the kernel and the proxies. A proxy that
// gets no updates is not waited for, but kept from the IP until it does.
//
// The package owns the address changes that are waiting for that. It must not decide
// which backends count, and must not block the reconciler of addresses.
package vacate

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
)

const (
	// retryInterval is how often a change that must wait is tried again.
	retryInterval = 100 * time.Millisecond
	// idleInterval is how often the proxies are checked otherwise.
	idleInterval = 500 * time.Millisecond
	// deriveTimeout is how long a change waits for a row to confirm an inherited backend.
	deriveTimeout = 10 * time.Second
)

// AddressMap is the kernel's. It must be safe for concurrent use.
type AddressMap interface {
	reconcile.Target[identity.Address]
	// Displaces reports whether a prefix has a pod's entry with another identity.
	Displaces(netip.Prefix, identity.Number) bool
	// Has reports whether exactly this prefix has an entry.
	Has(netip.Prefix) bool
	// HasOnlyCIDR reports whether an IP has no entry, but is in that of another node's CIDR.
	HasOnlyCIDR(netip.Addr) bool
	// Inherits reports whether a prefix has an entry of the previous agent that no row has confirmed.
	Inherits(netip.Prefix) bool
}

// Inherited is the kernel's backends from the previous agent that no row has confirmed.
type Inherited interface {
	InheritedAt(netip.Addr) bool
	InheritedIn(cidr netip.Prefix) []netip.Addr
	DropInherited(netip.Addr) error
}

// Config holds the dependencies of a Guard.
type Config struct {
	Tables    *table.Tables
	Addresses AddressMap
	Inherited Inherited
	// Flush returns once the kernel has no target of a backend that has left the tables.
	// With prune, the same goes for the inherited backends of synced clusters.
	Flush func(ctx context.Context, prune bool) error
	// Proxies and Fences are both set, or both nil.
	Proxies Proxies
	Fences  Fences
	// Derived reports whether a cluster's targets are all in the tables.
	Derived func(identity.ClusterID) bool
	// Chained is true if another plugin networks this cluster's pods.
	Chained bool
	Log     *slog.Logger
}

// Guard is the reconciler target for addresses. It passes changes on to the address map,
// but leaves those that must wait to Run.
type Guard struct {
	cfg  Config
	wake chan struct{}
	// flushed is the tables' count of removed backends as of the last Flush.
	flushed atomic.Uint64
	// flushRequested makes Run flush even if no change waits.
	flushRequested atomic.Bool

	// mu is held while the address map is written.
	mu   sync.Mutex
	held map[netip.Prefix]*change
	// prune is the argument of a Prune that is waiting, or nil.
	prune  *pruning
	owners owners
	// fences counts those that were added since they were last lifted.
	fences      int
	fenceFailed bool
}

type change struct {
	identity.Address
	deleted bool
	since   time.Time
}

type pruning struct {
	synced func(identity.ClusterID) bool
}

// New returns a Guard.
func New(cfg Config) *Guard {
	g := &Guard{cfg: cfg, wake: make(chan struct{}, 1), held: map[netip.Prefix]*change{}, owners: owners{}}
	if cfg.Fences != nil {
		g.fences = 1 // The previous agent may have left some.
	}
	return g
}

func (g *Guard) Update(ctx context.Context, a identity.Address) error {
	return g.submit(ctx, change{Address: a})
}

func (g *Guard) Delete(ctx context.Context, a identity.Address) error {
	return g.submit(ctx, change{Address: a, deleted: true})
}

func (g *Guard) submit(ctx context.Context, c change) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.hold(c) {
		return nil
	}
	return g.write(ctx, c)
}

// write passes a change on to the address map. The caller must hold mu.
func (g *Guard) write(ctx context.Context, c change) error {
	write := g.cfg.Addresses.Update
	if c.deleted {
		write = g.cfg.Addresses.Delete
	}
	if err := write(ctx, c.Address); err != nil {
		return err
	}

	g.recordOwner(c, g.isProxyBehind())
	return nil
}

// UpdateNew writes a batch of addresses that replace no row. Only the prefixes for which
// inherits returns true can have an entry from an earlier pod.
func (g *Guard) UpdateNew(
	addresses iter.Seq[identity.Address], inherits func(netip.Prefix) bool, write func(iter.Seq[identity.Address]) error,
) error {
	g.mu.Lock()
	defer g.mu.Unlock()

	var now []identity.Address
	anyStale := g.hasStale()
	for a := range addresses {
		suspect := g.held[a.Prefix] != nil || inherits(a.Prefix) || anyStale || !a.Prefix.IsSingleIP() ||
			g.cfg.Inherited.InheritedAt(a.Prefix.Addr())
		if !suspect || !g.hold(change{Address: a}) {
			now = append(now, a)
		}
	}
	if err := write(slices.Values(now)); err != nil {
		return err
	}

	behind := g.isProxyBehind()
	for _, a := range now {
		g.recordOwner(change{Address: a}, behind)
	}
	return nil
}

// Prune always waits, because the previous agent's backends must go first.
func (g *Guard) Prune(_ context.Context, _ iter.Seq[identity.Address], synced func(identity.ClusterID) bool) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.prune = &pruning{synced}
	wait.Notify(g.wake)
	return nil
}

// hold reports whether a change must wait, and then keeps it. The caller must hold mu.
func (g *Guard) hold(c change) bool {
	c.since = time.Now()
	if earlier := g.held[c.Prefix]; earlier != nil {
		// Another cluster may have taken the prefix over, and then keeps it.
		if c.deleted && earlier.ClusterID != c.ClusterID {
			return true
		}
		c.since = earlier.since
		delete(g.held, c.Prefix)
	}

	if !c.deleted && g.owners.isSamePod(c.Address) {
		return false
	}
	if !g.displacesBackend(c) && (c.deleted || !g.exposesBackend(c.Address)) {
		return false
	}

	g.held[c.Prefix] = &c
	wait.Notify(g.wake)
	return true
}

// displacesBackend reports whether a change takes the entry of a pod that may still be a target.
func (g *Guard) displacesBackend(c change) bool {
	next := c.Identity
	if c.deleted {
		next = identity.Unknown
	}
	if !c.Prefix.IsSingleIP() || !g.cfg.Addresses.Displaces(c.Prefix, next) {
		return false
	}
	return !g.isFlushed() || g.isProxyBehind() || g.cfg.Inherited.InheritedAt(c.Prefix.Addr())
}

// withholds reports whether the entry of a pod that has an IP is waiting.
func (g *Guard) withholds(ip netip.Prefix) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	c := g.held[ip]
	return c != nil && !c.deleted
}

func (g *Guard) isFlushed() bool {
	t := g.cfg.Tables
	return t.RemovedBackends(t.DB.ReadTxn()) <= g.flushed.Load()
}

func (g *Guard) requestFlush() {
	g.flushRequested.Store(true)
	wait.Notify(g.wake)
}

// flush follows the tables to the kernel and the proxies. It returns a snapshot from before
// that, and whether all proxies are current.
func (g *Guard) flush(ctx context.Context, prune bool) (before statedb.ReadTxn, current bool, _ error) {
	before = g.cfg.Tables.DB.ReadTxn()
	if err := g.cfg.Flush(ctx, prune); err != nil {
		return nil, false, err
	}

	sent, current := g.flushProxies(ctx)
	if sent {
		// A concurrent call may store a lower count afterwards, which only costs a flush.
		g.flushed.Store(g.cfg.Tables.RemovedBackends(before))
	}
	return before, current, ctx.Err()
}

// Run applies the changes that had to wait, and lifts the fences, until ctx is done.
func (g *Guard) Run(ctx context.Context) error {
	timer := time.NewTimer(retryInterval)
	defer timer.Stop()
	failing := false
	for {
		select {
		case <-g.wake:
		case <-timer.C:
		case <-ctx.Done():
			return nil
		}

		remain, err := g.release(ctx)
		err = errors.Join(err, g.liftFences(ctx))
		if err != nil && !failing && ctx.Err() == nil {
			g.cfg.Log.Warn("failed to replace the address entries of former pods; will retry", "error", err)
		}
		failing = err != nil
		g.forgetOwners()

		if remain {
			timer.Reset(retryInterval)
		} else {
			timer.Reset(idleInterval)
		}
	}
}

// release applies the waiting changes that it can, and reports whether any remain.
func (g *Guard) release(ctx context.Context) (remain bool, _ error) {
	g.mu.Lock()
	due := maps.Clone(g.held)
	prune := g.prune
	g.mu.Unlock()
	requested := g.flushRequested.Swap(false)
	if len(due) == 0 && prune == nil && !requested {
		return false, nil
	}

	before, current, err := g.flush(ctx, prune != nil)
	if err != nil {
		return true, err
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	for prefix, c := range due {
		if g.held[prefix] == c {
			err = errors.Join(err, g.apply(ctx, c, before, current))
		}
	}
	if prune != nil && g.prune == prune {
		err = errors.Join(err, g.applyPrune(ctx, before, current))
	}
	return len(g.held) > 0 || g.prune != nil, err
}

// apply applies a change after a flush, unless it must wait longer. before is the snapshot
// that the flush covers. The caller must hold mu.
func (g *Guard) apply(ctx context.Context, c *change, before statedb.ReadTxn, proxiesCurrent bool) error {
	patient := time.Since(c.since) < deriveTimeout
	ips := []netip.Addr{c.Prefix.Addr()}
	if !c.Prefix.IsSingleIP() {
		if g.awaitsCensus(before, c.Address, patient) || g.awaitsCensus(g.cfg.Tables.DB.ReadTxn(), c.Address, patient) {
			return nil
		}
		ips = append(g.staleIPs(before, c.Address), g.unreachedIPs(c.Prefix)...)
	}

	for _, ip := range ips {
		if g.cfg.Inherited.InheritedAt(ip) {
			if !g.cfg.Derived(c.ClusterID) && patient {
				return nil // The pod may only have new labels, and still be a backend.
			}
			if err := g.cfg.Inherited.DropInherited(ip); err != nil {
				return err
			}
		}
		if !proxiesCurrent {
			g.fence(ip)
		}
	}

	if err := g.write(ctx, *c); err != nil {
		return err
	}
	delete(g.held, c.Prefix)
	return nil
}

// applyPrune spares the addresses that were deleted since the flush began, whose backends
// may remain. The caller must hold mu.
func (g *Guard) applyPrune(ctx context.Context, before statedb.ReadTxn, proxiesCurrent bool) error {
	t := g.cfg.Tables
	desired := func(yield func(identity.Address) bool) {
		for _, c := range g.held {
			if !yield(c.Address) {
				return
			}
		}
		for _, read := range []statedb.ReadTxn{before, t.DB.ReadTxn()} {
			for a := range t.Addresses.Objects(read) {
				if !yield(a) {
					return
				}
			}
		}
	}

	if !proxiesCurrent {
		g.noteFence(g.cfg.Fences.AddInherited(desired, g.prune.synced))
	}
	if err := g.cfg.Addresses.Prune(ctx, desired, g.prune.synced); err != nil {
		return err
	}
	g.prune = nil
	return nil
}

// Admit returns once this node balances no connection to a new local pod's IPs for an
// earlier pod. No receiver checks those. The pod's addresses must be in the tables.
func (g *Guard) Admit(ctx context.Context, ep identity.Endpoint) error {
	current, err := g.catchUp(ctx)
	if err != nil {
		return err
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	for _, ip := range ep.Addresses() {
		if err := g.cfg.Inherited.DropInherited(ip); err != nil {
			return err
		}
		// If the earlier pod's entry is gone, so is its target, or the IP has a fence.
		if !current && g.cfg.Addresses.Displaces(netip.PrefixFrom(ip, ip.BitLen()), ep.Identity) {
			g.fence(ip)
		}
	}
	wait.Notify(g.wake)
	return nil
}

// Vacate reports whether this node balances no connection to an IP for an earlier pod than
// the tables have there. Only then may the datapath forget that the IP has changed hands.
func (g *Guard) Vacate(ctx context.Context, ip netip.Addr) bool {
	current, err := g.catchUp(ctx)

	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil || g.held[netip.PrefixFrom(ip, ip.BitLen())] != nil || g.cfg.Inherited.InheritedAt(ip) {
		return false
	}
	if !current {
		g.fence(ip)
	}
	return true
}

// catchUp flushes if that is necessary, and reports whether all proxies are current.
func (g *Guard) catchUp(ctx context.Context) (current bool, err error) {
	if g.isFlushed() {
		return !g.isProxyBehind(), nil
	}
	_, current, err = g.flush(ctx, false)
	return current, err
}
