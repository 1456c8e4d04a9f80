package peering

import (
	"context"
	"fmt"
	"time"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/scope"
)

// scopeAfter returns the scope that a declaration asks of a peer with earlier limits.
// An omitted import must not replace an earlier list with the export, which may be wider.
func scopeAfter(d declaration.Declaration, earlier scope.Scope) scope.Scope {
	if d.ImportOmitted && !earlier.Import.All() {
		return scope.Scope{Export: d.Scope.Export}
	}
	return d.Scope
}

// scopeToConnect returns the scope that a declaration asks for in a new connection.
func scopeToConnect(ctx context.Context, r *peerstore.Store, d declaration.Declaration) (scope.Scope, error) {
	earlier, err := r.Current(ctx, d.Peer)
	if err != nil {
		return scope.Scope{}, err
	}
	return scopeAfter(d, earlier.Scope()), nil
}

// applyScope gives a connected peer the scope of its declaration.
func (r *Reconciler) applyScope(ctx context.Context, t *declarationState, p records.Peer) error {
	if !t.Scope.Limited() && !p.Scope.Limited() {
		return nil
	}
	mark, err := r.h.readMark(ctx, t.Peer)
	if err != nil {
		return err
	}
	// A Peering must not lift by omission a limit that it has adopted or inherited.
	to := t.Scope
	if !mark.Scoped {
		to = scopeAfter(t.Declaration, p.Scope).Or(p.Scope)
	}
	if p.Scope != to {
		if err := r.h.SetScope(ctx, t.Peer, to); err != nil {
			return fmt.Errorf("the connection keeps its scope (%s): %w", p.Scope, err)
		}
		t.followed = false
	}
	if to != t.Scope {
		return fmt.Errorf("the connection keeps its scope (%s), which this Peering does not declare: "+
			"add it to spec.export and spec.import, and then edit those", to)
	}
	if mark.Scoped {
		return nil
	}
	return r.h.updateMark(ctx, t.Peer, func(m *declaredMark) { m.Scoped = true })
}

// onlyNarrow handles the connection of a declaration with unknown fields. The known ones
// may widen the scope where an unknown one narrows it again, but a namespace that they
// remove must lose its access.
func (r *Reconciler) onlyNarrow(ctx context.Context, d declaration.Declaration, p records.Peer) *declaration.Standing {
	if to := p.Scope.Intersect(d.Scope); to != p.Scope {
		if err := r.h.SetScope(ctx, d.Peer, to); err != nil {
			return declaration.NewStanding(declaration.ReasonScopeNotApplied,
				"the connection keeps its scope (%s): %s", p.Scope, err)
		}
	}
	return declaration.NewStanding(declaration.ReasonInvalidSpec,
		"only edits that narrow the scope apply, because %s", d.Unknown)
}

// checkFollowed names the nodes that have not applied a declaration's limits yet.
func (r *Reconciler) checkFollowed(ctx context.Context, t *declarationState) error {
	if t.followed || (!t.Scope.Limited() && t.Relay == nil && !t.relabeled) {
		return nil
	}
	p, _, err := r.h.records.Get(ctx, t.Peer)
	if err != nil {
		return err
	}
	f, err := r.h.nodes.Await(ctx, t.Peer, p.Applied(), time.Second)
	if err == nil {
		err = f.Err()
	}
	t.followed = err == nil
	return err
}
