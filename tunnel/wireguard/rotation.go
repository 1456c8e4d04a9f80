package wireguard

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/identity"
	"causeway/tunnel/internal/marks"
)

// Begin starts a key rotation. It generates a key in the free slot and creates
// its device with all peers; Keys then returns both keys. If the device fails,
// nothing changes.
func (w *WireGuard) Begin(ctx context.Context) (identity.TunnelKey, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for number := range uint8(identity.TunnelSlots) {
		if w.slots[number] == nil {
			return w.begin(ctx, number)
		}
	}
	return identity.TunnelKey{}, errors.New(
		"the node already has a new WireGuard key; the old one must be removed before another is created")
}

func (w *WireGuard) begin(ctx context.Context, number uint8) (identity.TunnelKey, error) {
	key, err := makeKey(keyFile(w.cfg.StateDir, number))
	if err != nil {
		return identity.TunnelKey{}, err
	}
	now := time.Now()
	s := w.newSlot(number, key, now.UTC().Round(0))
	s.newKey = true
	w.slots[number] = s
	err = w.reconcileSlot(ctx, s, now)
	if err == nil {
		err = w.saveSlots()
	}
	if err != nil {
		return identity.TunnelKey{}, errors.Join(fmt.Errorf("create a new WireGuard key: %w", err), w.end(s))
	}
	// Peers learn of the key only now, however long the device took to start,
	// so restart the delay that lets them initiate first.
	for peerKey, x := range s.sessions {
		if p := w.peers.byKey[peerKey]; p != nil && x.attempts == 0 && !x.established {
			x.due = w.sessions.firstAttempt(s, p, time.Now())
		}
	}
	w.wake()
	return identity.TunnelKey{Slot: number, Key: s.public, Port: w.cfg.Ports[number]}, nil
}

// Prefer makes a slot's key the preferred one.
func (w *WireGuard) Prefer(slot uint8) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if slot >= identity.TunnelSlots || w.slots[slot] == nil {
		return fmt.Errorf("there is no WireGuard key in slot %d", slot)
	}
	old := w.preferred
	w.preferred = slot
	if err := w.saveSlots(); err != nil {
		w.preferred = old
		return err
	}
	return nil
}

// End removes a slot's key, device, peers, rule and routes. It fails for the
// preferred slot.
func (w *WireGuard) End(_ context.Context, slot uint8) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if slot >= identity.TunnelSlots || w.slots[slot] == nil {
		return nil
	}
	if slot == w.preferred {
		return fmt.Errorf("the WireGuard key in slot %d is in use: switch to the other key first", slot)
	}
	return w.end(w.slots[slot])
}

// end removes a slot. If it fails, the next attempt removes the remainder.
func (w *WireGuard) end(s *slot) error {
	w.sessions.reset(s)
	if err := w.removeSlot(s); err != nil {
		return err
	}
	s.disconnect()
	w.slots[s.number] = nil
	return w.saveSlots()
}

func (w *WireGuard) removeSlot(s *slot) error {
	link, err := w.links.LinkByName(s.link.name)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		link = nil
		err = nil
	}
	if err != nil {
		return fmt.Errorf("finding device %s: %w", s.link.name, err)
	}
	if link == nil || link.Attrs().Alias == marks.WireGuardAlias {
		// errPermanent means a foreign process or socket, which is left alone.
		if err := s.link.remove(link); err != nil && !errors.Is(err, errPermanent) {
			return err
		}
	}
	if err := s.routing.remove(); err != nil {
		return err
	}
	log := s.link.process.supervisor.Log
	for _, file := range []string{keyFile(w.cfg.StateDir, s.number), log.Path, log.Previous()} {
		if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("removing a file of %s: %w", s.link.name, err)
		}
	}
	return nil
}

// HasWireGuard reports whether a previous agent left WireGuard state.
func HasWireGuard(cfg Config) bool {
	_, err := os.Stat(filepath.Join(cfg.StateDir, slotsName))
	return err == nil
}

// RemoveWireGuard deletes the node's WireGuard devices, rules, routes and
// stored keys, and stops the userspace processes. Use it when encryption is
// disabled.
func RemoveWireGuard(_ context.Context, cfg Config) error {
	w, err := newWireGuard(cfg)
	if err != nil {
		return err
	}
	defer w.release()
	var errs []error
	for number := range uint8(identity.TunnelSlots) {
		errs = append(errs, w.removeSlot(w.bareSlot(number)))
	}
	for _, name := range []string{slotsName, peersName} {
		if err := os.Remove(filepath.Join(cfg.StateDir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("removing WireGuard's state: %w", err))
		}
	}
	return errors.Join(errs...)
}
