package wireguard

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
)

// Update adds a peer for each of the node's keys, and routes to its tunnel
// addresses, if its mode is wireguard. Otherwise it removes them. It rejects a
// key or tunnel address that belongs to another node, leaving that node
// unaffected.
func (w *WireGuard) Update(_ context.Context, t identity.Tunnel) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	d, err := w.peers.set(t, w.localClaims())
	return errors.Join(err, w.apply(d, time.Now()))
}

// Delete removes the node's peers and routes.
func (w *WireGuard) Delete(_ context.Context, t identity.Tunnel) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.remove(t)
}

func (w *WireGuard) remove(t identity.Tunnel) error {
	t.Mode = identity.TunnelClosed
	d, err := w.peers.set(t, w.localClaims())
	return errors.Join(err, w.apply(d, time.Now()))
}

// Prune removes the peers and routes of stale nodes in synced clusters.
func (w *WireGuard) Prune(
	_ context.Context, desired iter.Seq[identity.Tunnel], synced func(identity.ClusterID) bool,
) error {
	keep := map[identity.NodeName]bool{}
	for t := range desired {
		keep[t.NodeName()] = true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	var errs []error
	for name, n := range w.peers.nodes {
		if !keep[name] && synced(n.row.ClusterID) {
			errs = append(errs, w.remove(n.row))
		}
	}
	if !w.pruned {
		w.pruned = true
		for _, s := range w.inUse() {
			s.checked = time.Time{}
		}
		w.wake()
	}
	return errors.Join(errs...)
}

// apply writes d to the ready devices. The others get the full state when they
// become ready.
func (w *WireGuard) apply(d peerDiff, now time.Time) error {
	var errs []error
	for _, s := range w.inUse() {
		if s.ready && !d.empty() {
			if err := w.applyTo(s, d, now); err != nil {
				w.fail(s, err, now)
			}
		}
		if !s.ready {
			errs = append(errs, fmt.Errorf("device %s does not exist yet: %w", s.link.name, s.problem))
		}
	}
	if !d.empty() {
		w.saved.markDirty(now)
		w.wake()
	}
	return errors.Join(errs...)
}

// applyTo writes d to one device, with one WireGuard call and one netlink call
// per route.
func (w *WireGuard) applyTo(s *slot, d peerDiff, now time.Time) error {
	var list []wgtypes.PeerConfig
	for _, p := range d.removed {
		list = append(list, wgtypes.PeerConfig{PublicKey: wgtypes.Key(p.key), Remove: true})
		w.sessions.drop(s, p)
	}
	added := slices.Clip(d.added)
	for _, c := range d.changed {
		if c.old.path == c.new.path {
			list = append(list, w.changePeer(s, c)...)
			continue
		}
		// With the same session, packets still in flight on the old path would make
		// the endpoint roam back to it.
		list = append(list, wgtypes.PeerConfig{PublicKey: wgtypes.Key(c.old.key), Remove: true})
		w.sessions.drop(s, c.old)
		added = append(added, c.new)
	}
	for _, p := range added {
		list = append(list, p.config(p.currentEndpoint(), w.cfg.Keepalive))
		first := s.initiatesFirst(p) && p.currentEndpoint().IsValid()
		if first {
			list = append(list, p.initiation(w.cfg.Keepalive)...)
		}
		w.sessions.expect(s, p, now, first)
	}
	if err := s.routing.applyAliases(w.peers); err != nil {
		return err
	}
	if err := s.set(wgtypes.Config{Peers: list}); err != nil {
		return err
	}
	return s.routing.apply(d)
}

// changePeer returns the changes that update a peer whose key is unchanged.
func (w *WireGuard) changePeer(s *slot, c changedPeer) []wgtypes.PeerConfig {
	if c.old.remote != c.new.remote {
		w.sessions.move(s, c)
	}
	cfg := c.new.config(c.new.endpoint, w.cfg.Keepalive)
	if c.old.endpoint == c.new.endpoint {
		cfg.Endpoint = nil // It may have roamed.
	}
	return []wgtypes.PeerConfig{cfg}
}
