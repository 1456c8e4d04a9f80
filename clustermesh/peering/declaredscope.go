package peering

import (
	"context"
	"fmt"
	"time"

	"causeway/internal/intent"
	"causeway/internal/scope"
)

// EditScope changes a peer's scope on a user's request, and returns the new one.
// It rejects a connection that a Peering manages, which would undo the change. edit is
// called several times, last with the current scope.
func (s *Service) EditScope(ctx context.Context, peer string, edit func(*scope.Scope)) (scope.Scope, error) {
	p, _, err := s.records.get(ctx, peer) // SetScope rejects an unknown peer.
	if err != nil {
		return scope.Scope{}, err
	}
	if p.Declared && p.State != Left {
		return scope.Scope{}, fmt.Errorf("a Peering resource manages the connection with cluster %s: "+
			"edit spec.export and spec.import with kubectl edit peering %[1]s", peer)
	}
	// edit sets a direction if its result does not depend on the previous value.
	most, _ := scope.Except("default") // The name is valid.
	all := scope.Scope{}
	other := scope.Scope{Export: scope.None(), Import: most}
	to := p.Scope
	edit(&all)
	edit(&other)
	edit(&to)
	return to, s.records.setScope(ctx, peer, to, intent.Directions{
		Export: all.Export == other.Export || to.Export != p.Scope.Export,
		Import: all.Import == other.Import || to.Import != p.Scope.Import,
	})
}

// scopeAfter returns the scope that a declaration asks of a peer with earlier limits.
// An omitted import must not replace an earlier list with the export, which may be wider.
func scopeAfter(d Declaration, earlier scope.Scope) scope.Scope {
	if d.ImportOmitted && !earlier.Import.All() {
		return scope.Scope{Export: d.Scope.Export}
	}
	return d.Scope
}

// scopeToConnect returns the scope that a declaration asks for in a new connection.
func scopeToConnect(ctx context.Context, r *recordStore, d Declaration) (scope.Scope, error) {
	earlier, err := r.current(ctx, d.Peer)
	if err != nil {
		return scope.Scope{}, err
	}
	return scopeAfter(d, earlier.Scope()), nil
}

// applyScope gives a connected peer the scope of its declaration.
func (r *Reconciler) applyScope(ctx context.Context, t *declarationState, p Peer) error {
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
func (r *Reconciler) onlyNarrow(ctx context.Context, d Declaration, p Peer) *Standing {
	if to := p.Scope.Intersect(d.Scope); to != p.Scope {
		if err := r.h.SetScope(ctx, d.Peer, to); err != nil {
			return standing(ReasonScopeNotApplied, "the connection keeps its scope (%s): %s", p.Scope, err)
		}
	}
	return standing(ReasonInvalidSpec, "only edits that narrow the scope apply, because %s", d.Unknown)
}

// checkFollowed names the nodes that have not applied a declaration's limits yet.
func (r *Reconciler) checkFollowed(ctx context.Context, t *declarationState) error {
	if t.followed || (!t.Scope.Limited() && t.Relay == nil && !t.relabeled) {
		return nil
	}
	p, _, err := r.h.records.get(ctx, t.Peer)
	if err != nil {
		return err
	}
	f, err := r.h.nodes.await(ctx, t.Peer, p.Applied(), time.Second)
	if err == nil {
		err = f.Err()
	}
	t.followed = err == nil
	return err
}
