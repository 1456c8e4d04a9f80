package peering

import (
	"context"
	"fmt"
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
// that. The decision ends with the connection. It needs the CA key.
func (s *Service) SetRelay(ctx context.Context, peer string, allow bool) error {
	if err := checkClusterName(peer); err != nil {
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
	if err := r.update(ctx, p, func(p *Peer) { p.Relay = allow }); err != nil {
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

// applyRelay copies a declaration's decision to the peer's record.
func (r *Reconciler) applyRelay(ctx context.Context, d Declaration, p Peer) error {
	if relayText(d.Relay) == relayText(p.Relay) {
		return nil
	}
	return r.h.records.setRelay(ctx, p, d.Relay)
}
