package peering

import (
	"context"
	"fmt"

	"causeway/internal/scope"
)

// EditScope changes a peer's scope on a user's request, and returns the new one.
// It rejects a connection that a Peering manages, which would undo the change.
func (s *Service) EditScope(ctx context.Context, peer string, edit func(*scope.Scope)) (scope.Scope, error) {
	p, _, err := s.records.get(ctx, peer) // SetScope rejects an unknown peer.
	if err != nil {
		return scope.Scope{}, err
	}
	if p.Declared && p.State != Left {
		return scope.Scope{}, fmt.Errorf("a Peering resource manages the connection with cluster %s: "+
			"edit spec.export and spec.import with kubectl edit peering %[1]s", peer)
	}
	edit(&p.Scope)
	return p.Scope, s.SetScope(ctx, peer, p.Scope)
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
	// A Peering that adopts a connection must not lift its scope by omission.
	if !t.Scope.Limited() && !mark.Scoped {
		return fmt.Errorf("the connection keeps its scope (%s), which this Peering does not declare: "+
			"add it to spec.export and spec.import, and then edit those", p.Scope)
	}
	if p.Scope != t.Scope {
		if err := r.h.SetScope(ctx, t.Peer, t.Scope); err != nil {
			return fmt.Errorf("the connection keeps its scope (%s): %w", p.Scope, err)
		}
	}
	if mark.Scoped {
		return nil
	}
	return r.h.updateMark(ctx, t.Peer, func(m *declaredMark) { m.Scoped = true })
}
