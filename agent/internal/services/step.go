package services

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/lb"
)

const (
	// stepWork is the number of services and backends after which a step
	// commits. During a full sync, the reconcilers then work in parallel, and
	// node failures and local pods wait for one step only.
	stepWork = 4096
	// maxDirtyBackends bounds Deriver.dirtyBackends. The services of further
	// backends are derived as a whole.
	maxDirtyBackends = 4096
)

// backlog schedules the dirty services over several steps.
type backlog struct {
	// queue is a pass over the dirty services in key order, which fills the
	// tables' pages. urgent lists those with a changed backend on this node.
	queue, urgent []lb.Name
	// work counts towards stepWork.
	work int
	// backends is a buffer for the service that is being derived.
	backends []lb.Backend
	// waiting holds the callbacks of After until no service is dirty.
	waiting []func()
}

// onBackend notes a backend that has changed.
func (b *Deriver) onBackend(read statedb.ReadTxn, backend lb.Backend, _ bool) error {
	name := backend.Service
	n := len(b.dirtyBackends)
	if _, whole := b.dirty[name]; !whole {
		// A service without targets is cheaper to derive as a whole.
		continuesRun := n == 0 || b.dirtyBackends[n-1].Service == name
		if n < maxDirtyBackends && (continuesRun || b.targets.hasTargets(read, name)) {
			b.dirtyBackends = append(b.dirtyBackends, backend)
			return nil
		}
		b.dirty[name] = struct{}{}
	}

	if backend.Node == b.node.Name && backend.Cluster == b.node.Cluster {
		b.backlog.urgent = append(b.backlog.urgent, name)
	}
	return nil
}

// afterBacklog calls f once the services that are dirty now have been derived.
func (b *Deriver) afterBacklog(ctx context.Context, f func()) {
	if len(b.dirty) == 0 {
		f()
		return
	}
	b.backlog.waiting = append(b.backlog.waiting, func() {
		if ctx.Err() == nil {
			f()
		}
	})
}

// step updates the derived tables after a batch of changes. It schedules another
// step if dirty services remain.
func (b *Deriver) step(read statedb.ReadTxn) (wakeAt time.Time, err error) {
	now := time.Now()
	wakeAt = earlier(b.uses.expire(now, b.dirty), b.udp.expire(now))
	b.steering.expire(now)
	defer func() { wakeAt = earlier(wakeAt, b.steering.nextRamp()) }()
	if !b.hasWork() {
		return wakeAt, nil
	}

	// One transaction covers all derived tables, so that readers see them change
	// together.
	t := b.tables
	txn := t.DB.WriteTxn(t.Frontends, t.Routes, t.RoutedPorts, t.Targets)
	defer txn.Abort()
	if err := b.syncChanges(read, txn); err != nil {
		return wakeAt, err
	}
	txn.Commit()
	b.views.boundaries.Save()

	// A step is limited to stepWork. Those who wait for the backlog need all of it.
	if len(b.dirty) > 0 {
		b.follow.Again()
		return wakeAt, nil
	}

	for _, f := range b.backlog.waiting {
		f()
	}
	b.backlog = backlog{}
	return wakeAt, nil
}

// hasWork reports whether any input has changed since it was last derived.
func (b *Deriver) hasWork() bool {
	return len(b.dirty) > 0 || len(b.dirtyBackends) > 0 || len(b.dirtyNodes) > 0 ||
		len(b.udp.dirty) > 0 || len(b.steering.changed) > 0 || b.addrsDirty || b.redirects.dirty
}

func (b *Deriver) syncChanges(read statedb.ReadTxn, txn statedb.WriteTxn) error {
	derived, err := b.syncDirty(read, txn)
	if err != nil {
		return err
	}

	b.redirects.dirty = b.redirects.dirty || b.addrsDirty || len(derived) > 0
	// The first redirects wait until it is known which frontends are restricted.
	if b.redirects.dirty && (len(b.dirty) == 0 || b.redirects.derived != nil) {
		if err := b.redirects.syncRedirects(txn); err != nil {
			return err
		}
	}

	if err := b.recheckFrontends(read, txn, derived); err != nil {
		return err
	}
	if err := b.syncBackends(txn); err != nil {
		return err
	}

	for _, node := range b.dirtyNodes {
		if err := b.targets.syncQuarantine(txn, node); err != nil {
			return err
		}
	}

	b.dirtyNodes = nil
	if err := b.applyHintChanges(txn); err != nil {
		return err
	}
	if err := b.applySteering(txn); err != nil {
		return err
	}
	if len(b.dirty) > 0 {
		return nil // A UDP gateway weights the targets of several services.
	}

	for id := range b.udp.dirty {
		if err := b.udpRows.syncUDPGateway(txn, id); err != nil {
			return err
		}
	}
	clear(b.udp.dirty)
	return nil
}

// syncDirty derives dirty services up to stepWork, and returns their names. It
// must be the first writer in txn, so that read has the same targets.
func (b *Deriver) syncDirty(
	read statedb.ReadTxn, txn statedb.WriteTxn,
) (derived []lb.Name, err error) {
	q := &b.backlog
	for q.work = 0; len(b.dirty) > 0 && q.work < stepWork; {
		if len(q.queue) == 0 {
			q.queue = slices.SortedFunc(maps.Keys(b.dirty), compareNames)
		}
		from := &q.queue
		if len(q.urgent) > 0 {
			from = &q.urgent
		}
		name := (*from)[0]
		*from = (*from)[1:]

		// A name may be in both queues, or twice in the urgent one.
		if _, dirty := b.dirty[name]; !dirty {
			continue
		}
		delete(b.dirty, name)
		if len(b.dirty) == 0 {
			b.dirty = map[lb.Name]struct{}{} // an empty map would keep the size of a full sync
		}
		if err := b.syncServiceFrom(read, txn, name); err != nil {
			return nil, err
		}
		derived = append(derived, name)
	}
	return derived, nil
}

// syncBackends derives the changed backends in the order of their changes.
func (b *Deriver) syncBackends(txn statedb.WriteTxn) error {
	var view lb.ServiceView
	for i, backend := range b.dirtyBackends {
		if i == 0 || backend.Service != b.dirtyBackends[i-1].Service {
			view = b.views.fullView(txn, backend.Service)
		}
		if err := b.targets.syncBackend(txn, view, backend); err != nil {
			return err
		}
	}
	b.dirtyBackends = nil
	return nil
}
