package peering

import (
	"context"
	"fmt"

	"causeway/clustermesh/peering/records"
	"causeway/internal/intent"
	"causeway/internal/scope"
)

// SetScope replaces the scope of a peer, without reconnecting. The peer takes no
// part, and may be unreachable. It needs the CA key.
func (s *Service) SetScope(ctx context.Context, peer string, to scope.Scope) error {
	return s.records.SetScope(ctx, peer, to, intent.Both)
}

// EditScope changes a peer's scope on a user's request, and returns the new one.
// It rejects a connection that a Peering manages, which would undo the change. edit is
// called several times, last with the current scope.
func (s *Service) EditScope(ctx context.Context, peer string, edit func(*scope.Scope)) (scope.Scope, error) {
	p, _, err := s.records.Get(ctx, peer) // SetScope rejects an unknown peer.
	if err != nil {
		return scope.Scope{}, err
	}
	if p.Declared && p.State != records.Left {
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
	return to, s.records.SetScope(ctx, peer, to, intent.Directions{
		Export: all.Export == other.Export || to.Export != p.Scope.Export,
		Import: all.Import == other.Import || to.Import != p.Scope.Import,
	})
}
