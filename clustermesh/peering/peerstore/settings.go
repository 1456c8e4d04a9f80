package peerstore

import (
	"context"
	"errors"
	"fmt"

	"causeway/clustermesh/peering/records"
	"causeway/internal/clusterlabels"
	"causeway/internal/intent"
	"causeway/internal/scope"
	"causeway/kvstore/etcd"
)

// ErrScopeUnsupported means that this cluster cannot enforce a scope.
var ErrScopeUnsupported = errors.New("this cluster cannot enforce the scope")

// SetScope stores the given directions of a scope.
func (r *Store) SetScope(ctx context.Context, peer string, to scope.Scope, which intent.Directions) error {
	p, found, err := r.Get(ctx, peer)
	switch {
	case err != nil:
		return err
	case !found || p.State == records.Left:
		return fmt.Errorf("cluster %.80q is not a connected peer: see clustermesh peers", peer)
	}
	if err := r.CheckEnforceable(ctx, to); err != nil {
		return err
	}
	err = r.Decide(ctx, peer, func(s *State) error {
		if s.Record == nil || s.Record.State == records.Left || s.Record.Connection() != p.Connection() {
			return fmt.Errorf("the connection with cluster %s changed meanwhile: try again", peer)
		}
		if s.Record.State == records.Joining {
			joining := *s.Record
			joining.Scope = to
			joining.Asked = new(intent.Both)
			s.Record = &joining
		}
		s.SetScope(to, which, r.Now())
		return nil
	})
	if err != nil {
		return err
	}
	r.Log.Info("set a peer's scope", "cluster", peer, "export", to.Export, "import", to.Import)
	if p.Scope == to {
		return r.RepairUser(ctx, peer)
	}
	return nil
}

// filterChecker is an Administrator that can tell whether etcd filters reads.
type filterChecker interface {
	CheckFilter(ctx context.Context) error
}

// CheckEnforceable rejects a scope that this cluster would not enforce.
func (r *Store) CheckEnforceable(ctx context.Context, s scope.Scope) error {
	if err := records.CheckScope(s); err != nil || s.Export.All() {
		return err
	}
	return r.AsRoot(ctx, func(access Administrator) error {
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

func (r *Store) SetRelay(ctx context.Context, p records.Peer, allow *bool) error {
	err := r.Decide(ctx, p.Name(), func(s *State) error {
		if s.Record == nil || s.Record.Connection() != p.Connection() {
			return fmt.Errorf("the connection with cluster %s changed meanwhile: try again", p.Name())
		}
		s.Relay.Set(allow, r.Now())
		return nil
	})
	if err != nil {
		return err
	}
	r.Log.Info("set whether this cluster is a hub for a peer", "cluster", p.Name(), "relay", records.RelayText(allow))
	return nil
}

func (r *Store) SetLabels(ctx context.Context, p records.Peer, labels clusterlabels.ClusterLabels) error {
	err := r.Decide(ctx, p.Name(), func(s *State) error {
		if s.Record == nil || s.Record.Connection() != p.Connection() {
			return fmt.Errorf("the connection with cluster %s changed meanwhile: try again", p.Name())
		}
		s.Labels.Set(intent.Labels{Connection: p.Connection(), Labels: labels}, r.Now())
		return nil
	})
	if err == nil {
		r.Log.Info("assigned labels to a peer", "cluster", p.Name(), "labels", labels)
	}
	return err
}
