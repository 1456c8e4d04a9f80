package agent

import (
	"context"
	"iter"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/services"
	"causeway/agent/internal/tunnels"
	"causeway/agent/internal/vacate"
	"causeway/clustermesh"
	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/tunnel/host"
)

// reconcilersPart applies the tables to the kernel and to etcd.
type reconcilersPart struct {
	noClose
	log            *slog.Logger
	tables         *table.Tables
	store          kvstore.Store
	idAssigned     bool
	channels       *peers.Channels
	numberTaken    chan struct{}
	bpf            *datapath.Datapath
	routes         *host.Routes
	localAddresses *host.LocalAddresses
	encryption     *tunnels.Encryption
	node           identity.Node
	vacate         *vacate.Guard
	vacateTargets  *callback[*reconcile.Reconciler[lb.Target]]
}

func (p *reconcilersPart) Start(_ context.Context, r *runner) error {
	d := p.bpf
	t := p.tables
	locals := p.localAddresses
	addReconciler(p, r, "tunnels", t.Tunnels,
		reconcile.Chain[identity.Tunnel]{p.encryption, d.Tunnels(), p.routes},
		func(c *reconcile.Reconciler[identity.Tunnel]) { c.Moved = tunnels.Moved })
	addReconciler(p, r, "addresses", t.Addresses, p.vacate, func(c *reconcile.Reconciler[identity.Address]) {
		p.configureAddresses(c, d.Addresses())
	})
	addReconciler(p, r, "endpoints", t.Endpoints, d.Endpoints(), configureEndpoints)
	addReconciler(p, r, "frontends", t.Frontends, reconcile.Chain[lb.Frontend]{
		services.TargetsFirst{Tables: t}, locals, d.Frontends(), locals.Unused(),
	}, nil)
	p.addTargets(r, reconcile.Chain[lb.Target]{
		d.Targets(), services.FrontendsFirst{Tables: t, Frontends: d.Frontends()},
	}, d.Targets())
	publisher := &clustermesh.Publisher{
		Store: p.store, Node: p.node, Assigned: p.idAssigned,
		NumberTaken: func() { wait.Notify(p.numberTaken) },
	}
	addReconciler(p, r, "publications", t.Publications, publisher, func(c *reconcile.Reconciler[table.Publication]) {
		c.UpdateAll = publisher.UpdateAll
	})
	return nil
}

// addressBatches is what the reconciler of addresses uses of the kernel's map, besides
// the guard.
type addressBatches interface {
	UpdateAll(iter.Seq[identity.Address]) error
	Inherits(netip.Prefix) bool
	HasInherited(synced func(identity.ClusterID) bool) bool
}

func (p *reconcilersPart) configureAddresses(c *reconcile.Reconciler[identity.Address], kernel addressBatches) {
	self := p.node.NodeName()
	c.NeedsPrune = kernel.HasInherited
	c.BatchOnlyNew = true
	c.UpdateAll = func(_ context.Context, all iter.Seq[identity.Address]) error {
		return p.vacate.UpdateNew(all, kernel.Inherits, kernel.UpdateAll)
	}
	c.Urgent = func(read statedb.ReadTxn) []*table.Row[identity.Address] { return p.tables.AddressRowsAt(read, self) }
}

func configureEndpoints(c *reconcile.Reconciler[identity.Endpoint]) {
	c.Moved = func(old, now identity.Endpoint) bool {
		return old.Address != now.Address || old.Address6 != now.Address6
	}
}

// programmedTargets describes the kernel's targets.
type programmedTargets interface {
	Has(lb.Target) bool
	HasInherited(synced func(identity.ClusterID) bool) bool
}

func (p *reconcilersPart) addTargets(r *runner, write reconcile.Target[lb.Target], kernel programmedTargets) {
	t := p.tables
	self := p.node.NodeName()
	ordered := reconcile.Chain[lb.Target]{vacate.AddressesFirst{Guard: p.vacate, Programmed: kernel.Has}, write}
	addReconciler(p, r, "targets", t.Targets, ordered, func(c *reconcile.Reconciler[lb.Target]) {
		p.vacateTargets.set(c)
		c.NeedsPrune = kernel.HasInherited
		c.Urgent = func(read statedb.ReadTxn) []*table.Row[lb.Target] {
			// A quarantine must wait for the targets that take over.
			return slices.DeleteFunc(t.TargetsAt(read, self), func(row *table.Row[lb.Target]) bool {
				return row.Object.Quarantined
			})
		}
	})
}

// addReconciler syncs a target with a table. It prunes immediately, to remove the
// state of clusters that are no longer watched, and again whenever a channel has
// synced. configure may be nil.
func addReconciler[T any](
	p *reconcilersPart, r *runner, name string, rows table.Table[T], target reconcile.Target[T],
	configure func(*reconcile.Reconciler[T]),
) {
	mayPrune := p.channels.IsSynced
	switch any(rows).(type) {
	case table.Table[lb.Frontend], table.Table[lb.Target]:
		mayPrune = p.channels.MayPruneServices
	}

	reconciler := reconcile.New(name, p.tables, rows, target, mayPrune, p.log)
	if configure != nil {
		configure(reconciler)
	}
	reconciler.Prune()
	r.reconcilers.OnPrune(reconciler.Prune)
	r.reconcilers.OnOverflow(reconciler.Overflow)
	r.problems.Register(reconciler.Problems)
	r.Go(reconciler.Run)
}
