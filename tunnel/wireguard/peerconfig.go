package wireguard

import (
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/tunnel/internal/rtnl"
)

// allowedIPs returns the source addresses that a peer with a tunnel address may use.
// Compact TCP has IPv6 addresses that begin with an IPv4 one; see
// datapath/bpf/lib/compact.h.
func allowedIPs(address netip.Addr) []net.IPNet {
	if !address.Is4() {
		return []net.IPNet{*rtnl.Host(address)}
	}
	compact := make(net.IP, net.IPv6len)
	copy(compact, address.AsSlice())
	return []net.IPNet{*rtnl.Host(address), {IP: compact, Mask: net.CIDRMask(32, 128)}}
}

// allowsOnly reports whether a device's peer has no allowed IPs but those of an address.
func allowsOnly(have *wgtypes.Peer, address netip.Addr) bool {
	want := allowedIPs(address)
	return !slices.ContainsFunc(have.AllowedIPs, func(ip net.IPNet) bool {
		return !slices.ContainsFunc(want, func(w net.IPNet) bool { return rtnl.SameNet(&w, &ip) })
	})
}

// matches reports whether the device's peer matches p, allowing for roaming.
func (p *peer) matches(have *wgtypes.Peer, keepalive time.Duration) bool {
	if have.PersistentKeepaliveInterval != keepalive.Truncate(time.Second) ||
		(have.Endpoint == nil && p.endpoint.IsValid()) {
		return false
	}
	if p.relayed && p.endpoint.IsValid() && have.Endpoint.AddrPort().Addr().Unmap() != p.endpoint.Addr() {
		return false
	}
	return len(have.AllowedIPs) == len(allowedIPs(p.address)) && allowsOnly(have, p.address)
}

// config returns the peer's desired configuration.
func (p *peer) config(endpoint netip.AddrPort, keepalive time.Duration) wgtypes.PeerConfig {
	cfg := wgtypes.PeerConfig{
		PublicKey: wgtypes.Key(p.key), ReplaceAllowedIPs: true, AllowedIPs: allowedIPs(p.address),
		PersistentKeepaliveInterval: &keepalive,
	}
	if endpoint.IsValid() {
		cfg.Endpoint = net.UDPAddrFromAddrPort(endpoint)
	}
	return cfg
}

// repair returns the configuration for a device's peer that does not match. Replacing
// the allowed IPs drops packets meanwhile, so it only adds them where that is enough.
func (p *peer) repair(have *wgtypes.Peer, keepalive time.Duration) wgtypes.PeerConfig {
	cfg := p.config(p.currentEndpoint(), keepalive)
	cfg.ReplaceAllowedIPs = !allowsOnly(have, p.address)
	return cfg
}

// initiation returns the changes that trigger a handshake. Enabling persistent
// keepalive makes WireGuard send a packet, for which it needs a session.
func (p *peer) initiation(keepalive time.Duration) []wgtypes.PeerConfig {
	on := triggerKeepalive
	change := func(d *time.Duration) wgtypes.PeerConfig {
		return wgtypes.PeerConfig{PublicKey: wgtypes.Key(p.key), UpdateOnly: true, PersistentKeepaliveInterval: d}
	}
	if keepalive > 0 {
		off := time.Duration(0)
		return []wgtypes.PeerConfig{change(&off), change(&keepalive)}
	}
	return []wgtypes.PeerConfig{change(&on), change(&keepalive)}
}

// retryEndpoint alternates between the learned and the configured endpoint.
func (p *peer) retryEndpoint(attempts int) netip.AddrPort {
	if attempts%2 == 0 && p.endpoint.IsValid() {
		return p.endpoint
	}
	return p.currentEndpoint()
}

// reinitiation returns the changes that remove the peer, re-add it and trigger a
// handshake.
func (p *peer) reinitiation(endpoint netip.AddrPort, keepalive time.Duration) []wgtypes.PeerConfig {
	list := []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(p.key), Remove: true}, p.config(endpoint, keepalive)}
	return append(list, p.initiation(keepalive)...)
}
