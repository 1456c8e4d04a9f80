package peering

import (
	"context"
	"errors"
	"fmt"

	"causeway/internal/intent"
	"causeway/internal/scope"
	"causeway/kvstore/etcd"
)

// ErrScopeUnsupported means that this cluster cannot enforce a scope.
var ErrScopeUnsupported = errors.New("this cluster cannot enforce the scope")

// SetScope replaces the scope of a peer, without reconnecting. The peer takes no
// part, and may be unreachable. It needs the CA key.
func (s *Service) SetScope(ctx context.Context, peer string, to scope.Scope) error {
	return s.records.setScope(ctx, peer, to, intent.Both)
}

// setScope stores the given directions of a scope.
func (r *recordStore) setScope(ctx context.Context, peer string, to scope.Scope, which intent.Directions) error {
	p, found, err := r.get(ctx, peer)
	switch {
	case err != nil:
		return err
	case !found || p.State == Left:
		return fmt.Errorf("cluster %.80q is not a connected peer: see clustermesh peers", peer)
	}
	if err := r.checkEnforceable(ctx, to); err != nil {
		return err
	}
	err = r.decide(ctx, peer, func(s *peerState) error {
		if s.record == nil || s.record.State == Left || s.record.Connection() != p.Connection() {
			return fmt.Errorf("the connection with cluster %s changed meanwhile: try again", peer)
		}
		if s.record.State == Joining {
			joining := *s.record
			joining.Scope = to
			joining.Asked = new(intent.Both)
			s.record = &joining
		}
		s.SetScope(to, which, r.Now())
		return nil
	})
	if err != nil {
		return err
	}
	r.Log.Info("set a peer's scope", "cluster", peer, "export", to.Export, "import", to.Import)
	if p.Scope == to {
		return r.repairUser(ctx, peer)
	}
	return nil
}

// filterChecker is an Administrator that can tell whether etcd filters reads.
type filterChecker interface {
	CheckFilter(ctx context.Context) error
}

// checkEnforceable rejects a scope that this cluster would not enforce.
func (r *recordStore) checkEnforceable(ctx context.Context, s scope.Scope) error {
	if err := checkScope(s); err != nil || s.Export.All() {
		return err
	}
	return r.administer(ctx, func(access Administrator) error {
		err := etcd.ErrNoFilter
		if checker, ok := access.(filterChecker); ok {
			err = checker.CheckFilter(ctx)
		}
		if errors.Is(err, etcd.ErrNoFilter) {
			return fmt.Errorf("%w: %w: limiting exports needs clustermesh kvstore, "+
				"and does not work with an external etcd", ErrScopeUnsupported, err)
		}
		return err
	})
}
