package services

import (
	"maps"
	"slices"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
)

// SetZone sets the node's zone, or "" for none. This may change which backends
// topology hints select.
func (b *Deriver) SetZone(zone string) {
	if old := b.views.zone.Swap(&zone); old == nil || *old != zone {
		b.Recheck()
	}
}

// inZone is lb.ServiceView.InZone.
func (v *viewer) inZone(cluster, node string) bool {
	return v.localities[v.node.NodeName()].SameZone(v.localities[identity.NodeName{Cluster: cluster, Node: node}])
}

// onLocality marks the services that may depend on a node's zone, if that has changed.
func (b *Deriver) onLocality(read statedb.ReadTxn, n identity.Node, gone bool) {
	name := n.NodeName()
	localities := b.views.localities
	before := localities[name]
	localities[name] = n.Locality
	if gone || n.Locality == (identity.Locality{}) {
		delete(localities, name)
	}

	switch {
	case localities[name] == before || len(b.steering.services) == 0:
	case name == b.node.NodeName():
		for service := range b.steering.services {
			b.dirty[service] = struct{}{}
		}
	default:
		for _, row := range b.tables.TargetsAt(read, name) {
			if service := row.Object.Port.Service; b.steering.services[service] != nil {
				b.dirty[service] = struct{}{}
			}
		}
	}
}

// countHints adds (n = 1) or removes (n = -1) a ready local target from its
// port's hint count. If that changes the subset of targets to use, it adds the
// service to hintsChanged.
func (w *targetWriter) countHints(t lb.Target, n int) {
	if !t.Local || !t.Port.Whole() {
		return
	}

	count := w.hints[t.Port]
	if count == nil {
		count = &lb.HintCount{}
		w.hints[t.Port] = count
	}

	count.Add(t.Hinted, n)
	near := count.Near()
	if *count == (lb.HintCount{}) {
		delete(w.hints, t.Port)
	}

	if near == w.near[t.Port] {
		return
	}

	w.near[t.Port] = near
	if near == lb.Anywhere {
		delete(w.near, t.Port)
	}
	w.hintsChanged[t.Port.Service] = struct{}{}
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
		names := slices.Collect(maps.Keys(b.targets.hintsChanged))
		clear(b.targets.hintsChanged)
		for _, name := range names {
			var err error
			if view := b.views.fullView(txn, name); len(view.Declared) > 1 {
				err = b.syncService(txn, name)
			} else {
				err = b.syncFrontendsAndRoutes(txn, name, view)
			}
			if err != nil {
				return err
			}
		}
	}

	clear(b.targets.hintsChanged)
	return nil
}
