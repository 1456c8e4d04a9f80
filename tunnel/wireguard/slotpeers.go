package wireguard

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
)

// configure sets the device's key, port and peers where they differ from the
// desired state.
func (w *WireGuard) configure(s *slot, now time.Time) error {
	device, err := s.read(now)
	if err != nil {
		return err
	}
	port := int(w.cfg.Ports[s.number])
	var cfg wgtypes.Config
	if device.PrivateKey != s.private {
		cfg.PrivateKey = &s.private
	}
	cfg.Peers = w.repairPeers(s, device, now)
	if err := s.set(cfg); err != nil {
		return err
	}
	if device.ListenPort == port {
		return nil
	}
	err = s.set(wgtypes.Config{ListenPort: &port})
	if isAddressInUse(err) {
		return w.portTaken(s)
	}
	return err
}

// isAddressInUse reports whether err is EADDRINUSE. Userspace WireGuard returns
// only the errno's number.
func isAddressInUse(err error) bool {
	return errors.Is(err, unix.EADDRINUSE) ||
		(err != nil && strings.Contains(err.Error(), fmt.Sprintf("errno=-%d", int(unix.EADDRINUSE))))
}

// read returns the device's current state, and records the cost of the poll.
func (s *slot) read(now time.Time) (*wgtypes.Device, error) {
	start := time.Now()
	device, err := s.device()
	if err != nil {
		return nil, fmt.Errorf("reading WireGuard device %s: %w", s.link.name, err)
	}
	s.polls.record(now, costOf(time.Since(start), len(device.Peers)))
	return device, nil
}

// set applies cfg unless it is empty, using several calls if the peer list
// requires it.
func (s *slot) set(cfg wgtypes.Config) error {
	if cfg.PrivateKey == nil && cfg.ListenPort == nil && len(cfg.Peers) == 0 {
		return nil
	}
	calls := splitByKey(cfg.Peers)
	for _, peers := range calls {
		cfg.Peers = peers
		if err := s.change(cfg); err != nil {
			return fmt.Errorf("configuring WireGuard device %s: %w", s.link.name, err)
		}
		cfg = wgtypes.Config{} // only the first call sets the key and port
	}
	return nil
}

// wgctrlBatchSize is how many entries wgctrl sends to the kernel in one message.
const wgctrlBatchSize = 32

// splitByKey splits a long list so that no part repeats a key, preserving the
// order of each key's entries. wgctrl sends long lists in batches, and then passes
// the endpoint, keepalive and ReplaceAllowedIPs of a key's first entry only.
func splitByKey(list []wgtypes.PeerConfig) (calls [][]wgtypes.PeerConfig) {
	if len(list) <= wgctrlBatchSize {
		return [][]wgtypes.PeerConfig{list}
	}
	seen := make(map[wgtypes.Key]int, len(list))
	for _, p := range list {
		n := seen[p.PublicKey]
		seen[p.PublicKey]++
		if n == len(calls) {
			calls = append(calls, nil)
		}
		calls[n] = append(calls[n], p)
	}
	return calls
}

// repairPeers records the device's session state, and returns the changes that
// reconcile its peers.
func (w *WireGuard) repairPeers(s *slot, device *wgtypes.Device, now time.Time) (list []wgtypes.PeerConfig) {
	seen := make(map[identity.WireGuardKey]bool, len(device.Peers))
	for i := range device.Peers {
		have := &device.Peers[i]
		key := identity.WireGuardKey(have.PublicKey)
		want := w.peers.byKey[key]
		if want == nil && !w.pruned {
			// An earlier agent added it, and etcd may not have synced yet.
			continue
		}
		if want == nil {
			list = append(list, wgtypes.PeerConfig{PublicKey: have.PublicKey, Remove: true})
			continue
		}
		seen[key] = true
		w.sessions.observe(s, want, have, now)
		if !want.matches(have, w.cfg.Keepalive) {
			list = append(list, want.repair(have, w.cfg.Keepalive))
		}
	}
	for key, want := range w.peers.byKey {
		if seen[key] {
			continue
		}
		list = append(list, want.config(want.currentEndpoint(), w.cfg.Keepalive))
		w.sessions.expect(s, want, now, false)
	}
	w.repaired("peer", s, len(list))
	return list
}
