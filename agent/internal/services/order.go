package services

import (
	"context"
	"iter"

	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// TargetsFirst delays programming a frontend until one of its backends, if it
// has any, is programmed. Otherwise, connections that the previous load balancer
// would have served would be refused in between.
type TargetsFirst struct{ Tables *table.Tables }

func (w TargetsFirst) Update(ctx context.Context, f lb.Frontend) error {
	if f.ProxyOnly() {
		return nil // It has no backends in the kernel, and waiting would keep it open.
	}

	t := w.Tables
	for {
		answers := t.Targets.Answers()
		waits := false
		for row := range t.EachTargetRowOf(t.DB.ReadTxn(), f.ServicePort.Service) {
			if row.Object.Port != f.ServicePort {
				continue
			}
			switch row.Status().Kind {
			case table.Done:
				return nil
			case table.Pending:
				waits = true
			}
		}

		if !waits {
			return nil
		}

		select {
		case <-answers:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (TargetsFirst) Delete(context.Context, lb.Frontend) error { return nil }

func (TargetsFirst) Prune(
	context.Context, iter.Seq[lb.Frontend], func(identity.ClusterID) bool,
) error {
	return nil
}

// FrontendsFirst removes a service's frontends before its backends when both are
// deleted. Otherwise, connections that the next load balancer would serve would
// be refused in between.
//
// If the service still has frontends, they are left to their own reconciler,
// with one exception. When topology hints stop applying, a frontend is switched
// to the port's full target set before the last hinted target is removed.
type FrontendsFirst struct {
	Tables    *table.Tables
	Frontends interface {
		reconcile.Target[lb.Frontend]
		LeadsTo(f lb.FrontendKey, port lb.PortKey) bool
		DeleteTo(port lb.PortKey) error
	}
}

func (FrontendsFirst) Update(context.Context, lb.Target) error { return nil }

func (w FrontendsFirst) Delete(ctx context.Context, t lb.Target) error {
	frontends := w.Tables.FrontendsOf(w.Tables.DB.ReadTxn(), t.Port.Service)
	if len(frontends) == 0 {
		return w.Frontends.DeleteTo(t.Port)
	}
	if t.Port.Near == lb.Anywhere {
		return nil
	}

	for _, row := range frontends {
		if err := w.repoint(ctx, row, t.Port); err != nil {
			return err
		}
	}
	return nil
}

// repoint applies a frontend that no longer leads to the port from. The frontend's
// own reconciler may do the same, or have a newer row by now, so repoint
// repeats until it has applied the newest.
func (w FrontendsFirst) repoint(
	ctx context.Context, row *table.Row[lb.Frontend], from lb.PortKey,
) error {
	if row.Object.ServicePort == from || !w.Frontends.LeadsTo(row.Object.FrontendKey, from) {
		return nil
	}

	frontends := w.Tables.Frontends
	for {
		if err := w.Frontends.Update(ctx, row.Object); err != nil {
			return err
		}
		now, _, ok := frontends.Get(w.Tables.DB.ReadTxn(), frontends.ByKey(frontends.Key(row.Object)))
		switch {
		case !ok:
			return w.Frontends.Delete(ctx, row.Object)
		case table.Equal(now.Object, row.Object):
			return nil
		}
		row = now
	}
}

func (FrontendsFirst) Prune(
	context.Context, iter.Seq[lb.Target], func(identity.ClusterID) bool,
) error {
	return nil
}
