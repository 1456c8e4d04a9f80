package agent

import (
	"context"
	"log/slog"

	"causeway/agent/api"
	"causeway/agent/reconcile"
	"causeway/agent/services"
	"causeway/agent/tunnels"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// reconcilersPart applies the tables to the kernel and to etcd.
type reconcilersPart struct {
	noClose
	log        *slog.Logger
	tables     *table.Tables
	store      *storePart
	clusterID  *clusterIDPart
	nodeNumber *nodeNumberPart
	datapath   *datapathPart
	routes     *routesPart
	encryption *encryptionPart
	node       *nodePart
}

func (p *reconcilersPart) Start(_ context.Context, r *runner) error {
	d, t, locals := p.datapath.bpf, p.tables, p.routes.locals
	addReconciler(p, r, "tunnels", t.Tunnels,
		reconcile.Chain[identity.Tunnel]{p.encryption.enc, d.Tunnels(), p.routes.kernel}, tunnels.Moved)
	addReconciler(p, r, "addresses", t.Addresses, d.Addresses(), nil)
	addReconciler(p, r, "endpoints", t.Endpoints, d.Endpoints(), func(old, now identity.Endpoint) bool {
		return old.Address != now.Address || old.Address6 != now.Address6
	})
	addReconciler(p, r, "frontends", t.Frontends, reconcile.Chain[lb.Frontend]{
		services.TargetsFirst{Tables: t}, locals, d.Frontends(), locals.Unused(),
	}, nil)
	addReconciler(p, r, "targets", t.Targets, reconcile.Chain[lb.Target]{
		d.Targets(), services.FrontendsFirst{Tables: t, Frontends: d.Frontends()},
	}, nil)
	addReconciler(p, r, "publications", t.Publications, &clustermesh.Publisher{
		Store: p.store.etcd, Node: p.node.info, Assigned: p.clusterID.assigned,
		NumberTaken: func() { wakeUp(p.nodeNumber.taken) },
	}, nil)
	return nil
}

// addReconciler syncs a target with a table. It prunes immediately, to remove the
// state of clusters that are no longer watched, and again whenever a channel has
// synced.
func addReconciler[T any](
	p *reconcilersPart, r *runner, name string, rows table.Table[T], target reconcile.Target[T],
	moved func(old, now T) bool,
) {
	reconciler := reconcile.New(name, p.tables, rows, target, p.store.channels.IsSynced, p.log)
	reconciler.Moved = moved
	reconciler.Prune()
	r.reconcilers.OnPrune(reconciler.Prune)
	r.reconcilers.OnOverflow(reconciler.Overflow)
	r.Report(api.ProblemNotApplied, reconciler.Problems)
	r.Go(reconciler.Run)
}
