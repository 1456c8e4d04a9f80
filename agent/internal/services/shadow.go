package services

import (
	"net/netip"

	"causeway/lb"
)

// EnableShadowL7 moves L7 frontends to shadow addresses, which the cluster's own
// load balancer does not know. The datapath translates cluster IPs to them. It
// never blocks.
func (b *Deriver) EnableShadowL7() {
	if !b.shadowL7.Swap(true) {
		b.Recheck()
	}
}

// withShadows replaces each L7 frontend by one at its shadow address, and one that
// leads there, or balances at L4 while the proxy is down.
func withShadows(frontends []lb.Frontend) (all []lb.Frontend) {
	for _, f := range frontends {
		if f.L7 && !f.Outside {
			shadow := f
			shadow.Address = shadowAddress(f.Address)
			f.L7 = false
			f.Routed = false
			f.L7Target = netip.AddrPortFrom(f.Address, f.Port)
			all = append(all, shadow)
		}
		if f.L7Target.IsValid() {
			f.L7Target = netip.AddrPortFrom(shadowAddress(f.L7Target.Addr()), f.L7Target.Port())
		}
		all = append(all, f)
	}
	return all
}

// ShadowCIDRs returns the CIDRs of all shadow addresses.
func ShadowCIDRs() []netip.Prefix {
	return []netip.Prefix{
		netip.PrefixFrom(shadowAddress(netip.IPv4Unspecified()), 8),
		netip.PrefixFrom(shadowAddress(netip.IPv6Unspecified()), 32),
	}
}

// shadowAddress maps a cluster IP into 253.0.0.0/8 or fdca:5ffe::/32.
func shadowAddress(a netip.Addr) netip.Addr {
	b := a.AsSlice()
	if a.Is4() {
		b[0] = 253
	} else {
		copy(b, []byte{0xfd, 0xca, 0x5f, 0xfe})
	}
	shadow, _ := netip.AddrFromSlice(b)
	return shadow
}
