package peering

import (
	"context"
	"fmt"

	"causeway/internal/validate"
)

// Relays reports whether this cluster is a hub for the peer. byDefault applies to
// a record without a decision.
func (p *Peer) Relays(byDefault bool) bool {
	switch {
	case p.State != Connected || p.Hub() != "":
		return false
	case p.Relay != nil:
		return *p.Relay
	}
	return byDefault
}

// SetRelay lets a peer reach the other allowed peers through this cluster, or stops
// that. A denial also holds for later connections. It needs the CA key.
func (s *Service) SetRelay(ctx context.Context, peer string, allow bool) error {
	if err := validate.Name("cluster", peer); err != nil {
		return err
	}
	if _, err := s.role.authority(ctx); err != nil {
		return err
	}
	p, found, err := s.records.get(ctx, peer)
	switch {
	case err != nil:
		return err
	case !found || p.State != Connected:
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
	return s.records.setRelay(ctx, p.Peer, &allow)
}

func (r *recordStore) setRelay(ctx context.Context, p Peer, allow *bool) error {
	err := r.decide(ctx, p.Name(), func(s *peerState) error {
		if s.record == nil || s.record.Connection() != p.Connection() {
			return fmt.Errorf("the connection with cluster %s changed meanwhile: try again", p.Name())
		}
		s.Relay.Set(allow, r.Now())
		return nil
	})
	if err != nil {
		return err
	}
	r.Log.Info("set whether this cluster is a hub for a peer", "cluster", p.Name(), "relay", relayText(allow))
	return nil
}

func relayText(allow *bool) string {
	if allow == nil {
		return "default"
	}
	return fmt.Sprint(*allow)
}

// applyRelay copies a declaration's decision to the peer's record. A Peering that has
// never had one does not lift a denial.
func (r *Reconciler) applyRelay(ctx context.Context, d Declaration, p Peer) error {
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
	if relayText(d.Relay) == relayText(p.Relay) {
		return nil
	}
	return r.h.records.setRelay(ctx, p, d.Relay)
}

// denyBeforeConnect stores a declaration's denial, so that the configuration's default
// never applies to the new connection.
func denyBeforeConnect(ctx context.Context, r *recordStore, d Declaration) error {
	if d.Relay == nil || *d.Relay {
		return nil
	}
	return r.decide(ctx, d.Peer, func(s *peerState) error {
		s.Relay.Update(d.Relay, r.Now())
		return nil
	})
}
