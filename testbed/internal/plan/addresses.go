// Package plan has the addresses and names that are the same in every test-bed.
package plan

import (
	"net/netip"

	"causeway/identity"
)

// OnUnderlay returns the addresses with their family's underlay prefix length.
func OnUnderlay(addresses []netip.Addr) (all []netip.Prefix) {
	for _, a := range addresses {
		bits := 16
		if a.Is6() {
			bits = 48
		}
		all = append(all, netip.PrefixFrom(a, bits))
	}
	return all
}

// IPv6 returns fd00:A:B:C::HOST. Each number, at most 999, is written with its
// decimal digits, so that the address resembles its IPv4 counterpart.
func IPv6(a, b, c, host int) netip.Addr {
	var raw [16]byte
	raw[0] = 0xfd
	for i, n := range []int{a, b, c} {
		putDecimal(raw[2+2*i:], n)
	}
	putDecimal(raw[14:], host)
	return netip.AddrFrom16(raw)
}

// putDecimal writes a number so that its hexadecimal digits look like its decimal ones.
func putDecimal(to []byte, n int) {
	to[0], to[1] = byte(n/100%10), byte(n/10%10<<4|n%10)
}

// ClusterPodCIDRs are 10.C.0.0/16 and fd00:10:C::/48.
func ClusterPodCIDRs(c identity.ClusterID) []netip.Prefix {
	return []netip.Prefix{
		netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(c), 0, 0}), 16),
		netip.PrefixFrom(IPv6(10, int(c), 0, 0), 48),
	}
}

// NodePodCIDRs are 10.C.N.0/24 and fd00:10:C:N::/64.
func NodePodCIDRs(c identity.ClusterID, n int) []netip.Prefix {
	return []netip.Prefix{
		netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(c), byte(n), 0}), 24),
		netip.PrefixFrom(IPv6(10, int(c), n, 0), 64),
	}
}

// ClusterServiceCIDRs are the c-th /18 of 100.64.0.0/10 (RFC 6598), and fd00:100:C::/112.
func ClusterServiceCIDRs(c identity.ClusterID) []netip.Prefix {
	return []netip.Prefix{
		netip.PrefixFrom(netip.AddrFrom4([4]byte{100, 64 + byte(c)>>2, byte(c) << 6, 0}), 18),
		netip.PrefixFrom(IPv6(100, int(c), 0, 0), 112),
	}
}

// WorldRouters are the nodes' default gateways, one per address family.
var WorldRouters = []netip.Prefix{netip.MustParsePrefix("198.18.0.1/15"), netip.MustParsePrefix("2001:db8::1/33")}

// WorldHosts are the addresses of the external machine, behind the gateways.
var WorldHosts = []netip.Addr{netip.MustParseAddr("198.51.100.10"), netip.MustParseAddr("2001:db8:ffff::10")}

// PublicAddresses of a node are 198.18.C.(10+N) and 2001:db8:C::(10+N).
func PublicAddresses(c identity.ClusterID, n int) []netip.Prefix {
	six := IPv6(0, int(c), 0, 10+n).As16()
	copy(six[:4], []byte{0x20, 0x01, 0x0d, 0xb8})
	return []netip.Prefix{
		netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(c), byte(10 + n)}), WorldRouters[0].Bits()),
		netip.PrefixFrom(netip.AddrFrom16(six), WorldRouters[1].Bits()),
	}
}

// PoolSize is the number of load balancer IPs per cluster and IP family.
const PoolSize = 64

// PoolAddresses returns a cluster's load balancer IPs 198.19.C.N and
// 2001:db8:C:1::N.
func PoolAddresses(c identity.ClusterID, n int) []netip.Addr {
	six := PublicAddresses(c, 0)[1].Addr().As16()
	six[7], six[15] = 1, byte(n)
	return []netip.Addr{netip.AddrFrom4([4]byte{198, 19, byte(c), byte(n)}), netip.AddrFrom16(six)}
}

const KVStorePort = 2379

func KVStoreEndpoint(a netip.Addr) string { return netip.AddrPortFrom(a, KVStorePort).String() }
