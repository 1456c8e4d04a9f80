package tunnel

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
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
		err != nil && strings.Contains(err.Error(), fmt.Sprintf("errno=-%d", int(unix.EADDRINUSE)))
}

// read returns the device's current state, and records the cost of the poll.
func (s *slot) read(now time.Time) (*wgtypes.Device, error) {
	start := time.Now()
	device, err := s.device()
	if err != nil {
		return nil, fmt.Errorf("reading WireGuard device %s: %w", s.name, err)
	}
	s.pace.read(now, costOf(time.Since(start), len(device.Peers)))
	return device, nil
}

// set applies cfg unless it is empty, using several calls if the peer list
// requires it.
func (s *slot) set(cfg wgtypes.Config) error {
	if cfg.PrivateKey == nil && cfg.ListenPort == nil && len(cfg.Peers) == 0 {
		return nil
	}
	calls := eachKeyOnce(cfg.Peers)
	for _, peers := range calls {
		cfg.Peers = peers
		if err := s.change(cfg); err != nil {
			return fmt.Errorf("configuring WireGuard device %s: %w", s.name, err)
		}
		cfg = wgtypes.Config{} // only the first call sets the key and port
	}
	return nil
}

// wholeList is how many entries wgctrl sends to the kernel in one message.
const wholeList = 32

// eachKeyOnce splits a long list so that no part repeats a key, preserving the
// order of each key's entries. wgctrl sends long lists in batches, and then passes
// the endpoint, keepalive and ReplaceAllowedIPs of a key's first entry only.
func eachKeyOnce(list []wgtypes.PeerConfig) (calls [][]wgtypes.PeerConfig) {
	if len(list) <= wholeList {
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
			continue // An earlier agent added it, and etcd may not have synced yet.
		}
		if want == nil {
			list = append(list, wgtypes.PeerConfig{PublicKey: have.PublicKey, Remove: true})
			continue
		}
		seen[key] = true
		w.observe(s, want, have, now)
		if !w.isRight(want, have) {
			list = append(list, w.peerConfig(want, want.goesTo()))
		}
	}
	for key, want := range w.peers.byKey {
		if seen[key] {
			continue
		}
		list = append(list, w.peerConfig(want, want.goesTo()))
		w.expect(s, want, now, false)
	}
	w.repaired("peer", s, len(list))
	return list
}

// isRight reports whether the device's peer matches want, allowing for roaming.
func (w *WireGuard) isRight(want *peer, have *wgtypes.Peer) bool {
	if len(have.AllowedIPs) != 1 || have.PersistentKeepaliveInterval != w.cfg.Keepalive.Truncate(time.Second) ||
		have.Endpoint == nil && want.endpoint.IsValid() {
		return false
	}
	if want.relayed && want.endpoint.IsValid() && have.Endpoint.AddrPort().Addr().Unmap() != want.endpoint.Addr() {
		return false
	}
	ip, ok := netip.AddrFromSlice(have.AllowedIPs[0].IP)
	ones, bits := have.AllowedIPs[0].Mask.Size()
	return ok && ip.Unmap() == want.address && ones == bits
}

// peerConfig returns the desired configuration of a peer.
func (w *WireGuard) peerConfig(p *peer, endpoint netip.AddrPort) wgtypes.PeerConfig {
	keepalive := w.cfg.Keepalive
	cfg := wgtypes.PeerConfig{
		PublicKey: wgtypes.Key(p.key), ReplaceAllowedIPs: true, AllowedIPs: []net.IPNet{*host(p.address)},
		PersistentKeepaliveInterval: &keepalive,
	}
	if endpoint.IsValid() {
		cfg.Endpoint = net.UDPAddrFromAddrPort(endpoint)
	}
	return cfg
}
