package services

import (
	"maps"
	"slices"

	"github.com/cilium/statedb"

	"causeway/lb"
)

// SetZone sets the node's zone, or "" for none. This may change which backends
// topology hints select.
func (b *Deriver) SetZone(zone string) {
	if old := b.zone.Swap(&zone); old == nil || *old != zone {
		b.Recheck()
	}
}

// fullView is View with the state that only Run's goroutine may read: topology
// hints, routes' roles, and the clusters' RTTs and drains.
func (b *Deriver) fullView(txn statedb.ReadTxn, name lb.Name) lb.ServiceView {
	view := b.View(txn, name)
	view.Near, view.Uses = b.near, b.uses.of(name)
	view.Peers, view.Nearest, view.Drained = b.clusters.peers, b.clusters.nearest, b.clusters.drained
	if zone := b.zone.Load(); zone != nil {
		view.Zone = *zone
	}
	return view
}

// countHints adds (n = 1) or removes (n = -1) a ready local target from its
// port's hint count. If that changes the subset of targets to use, it adds the
// service to hintsChanged.
func (b *Deriver) countHints(t lb.Target, n int) {
	if !t.Local || !t.Port.Whole() {
		return
	}
	count := b.hints[t.Port]
	if count == nil {
		count = &lb.HintCount{}
		b.hints[t.Port] = count
	}
	count.Add(t.Hinted, n)
	near := count.Near()
	if *count == (lb.HintCount{}) {
		delete(b.hints, t.Port)
	}
	if near == b.near[t.Port] {
		return
	}
	if b.near[t.Port] = near; near == lb.Anywhere {
		delete(b.near, t.Port)
	}
	b.hintsChanged[t.Port.Service] = struct{}{}
}

// applyHintChanges points the frontends of the services in hintsChanged at the
// subset of targets that is now in use. The subsets already exist, except for
// other clusters' backends.
//
// Writing those may change the service's subset again, because txn can have
// backends that this step was not notified of. No later step would notice,
// because it finds their targets already written. After one pass all of txn's
// backends are counted, so a second pass is enough.
func (b *Deriver) applyHintChanges(txn statedb.WriteTxn) error {
	for range 2 {
		names := slices.Collect(maps.Keys(b.hintsChanged))
		clear(b.hintsChanged)
		for _, name := range names {
			var err error
			if view := b.fullView(txn, name); len(view.Declared) > 1 {
				err = b.syncService(txn, name)
			} else {
				err = b.syncFrontendsAndRoutes(txn, name, view)
			}
			if err != nil {
				return err
			}
		}
	}
	clear(b.hintsChanged)
	return nil
}
