package peering

import (
	"context"
	"fmt"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/validate"
)

// SetRelay lets a peer reach the other allowed peers through this cluster, or stops
// that. A denial also holds for later connections. It needs the CA key.
func (s *Service) SetRelay(ctx context.Context, peer string, allow bool) error {
	if err := validate.Name("cluster", peer); err != nil {
		return err
	}
	if _, err := s.role.Authority(ctx); err != nil {
		return err
	}
	p, found, err := s.records.Get(ctx, peer)
	switch {
	case err != nil:
		return err
	case !found || p.State != records.Connected:
		return fmt.Errorf("cluster %s is not a connected peer: see clustermesh peers", peer)
	case p.Declared:
		return fmt.Errorf("peer %s is managed by a Peering resource: set spec.relay with kubectl edit peering %[1]s",
			peer)
	case allow && p.Hub() != "":
		return fmt.Errorf("peer %s is reached through the hub %s, and a path can have only one hub", peer, p.Hub())
	case allow && !p.ByTransit():
		return fmt.Errorf("peer %s is not reached through transit nodes: "+
			"first run clustermesh peers set-path %[1]s transit", peer)
	}
	return s.records.SetRelay(ctx, p.Peer, &allow)
}

// applyRelay copies a declaration's decision to the peer's record. A Peering that has
// never had one does not lift a denial.
func (r *Reconciler) applyRelay(ctx context.Context, d declaration.Declaration, p records.Peer) error {
	switch {
	case d.Relay != nil:
		if err := r.h.updateMark(ctx, d.Peer, func(m *declaredMark) { m.Relay = true }); err != nil {
			return err
		}
	case p.Relay != nil && !*p.Relay:
		if mark, err := r.h.readMark(ctx, d.Peer); err != nil || !mark.Relay {
			return err
		}
	}
	if records.RelayText(d.Relay) == records.RelayText(p.Relay) {
		return nil
	}
	return r.h.records.SetRelay(ctx, p, d.Relay)
}

// denyBeforeConnect stores a declaration's denial, so that the configuration's default
// never applies to the new connection.
func denyBeforeConnect(ctx context.Context, r *peerstore.Store, d declaration.Declaration) error {
	if d.Relay == nil || *d.Relay {
		return nil
	}
	return r.Decide(ctx, d.Peer, func(s *peerstore.State) error {
		s.Relay.Update(d.Relay, r.Now())
		return nil
	})
}
