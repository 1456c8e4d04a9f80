package lb

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
)

// ErrNoClusterIP means that the service CIDR is exhausted.
var ErrNoClusterIP = errors.New("no cluster IP is free")

// maxTries limits how many addresses of a service CIDR are probed. Smaller
// CIDRs are searched completely. In larger ones, hashing spreads services so
// widely that this many consecutive addresses are not in use in practice.
const maxTries = 1 << 16

// AllocateClusterIP picks an unused address for a service from cidr, whose
// prefix length is at most 30 (IPv4) or 126 (IPv6). The choice depends only on
// the name and the addresses in use, so a recreated service usually gets the
// same IP. It skips the first and last address of cidr, and returns
// [ErrNoClusterIP] if no other is free.
func AllocateClusterIP(
	cidr netip.Prefix, service Name, used func(netip.Addr) bool,
) (netip.Addr, error) {
	if !cidr.IsValid() || cidr.Addr().Is4In6() || hostBits(cidr) < 2 {
		return netip.Addr{}, fmt.Errorf("service CIDR %s must be at least a /30 for IPv4 or a /126 for IPv6", cidr)
	}

	// In an IPv6 CIDR with more than 2^63 addresses, use only the first 2^63.
	size := uint64(1)<<min(63, hostBits(cidr)) - 2
	hash := fnv.New64a()
	hash.Write([]byte(service.String()))
	start := hash.Sum64() % size
	tries := min(size, maxTries)
	for i := range tries {
		if a := nth(cidr, 1+(start+i)%size); !used(a) {
			return a, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("%w in %s: all %d addresses tried are in use",
		ErrNoClusterIP, cidr, tries)
}

func hostBits(p netip.Prefix) int { return p.Addr().BitLen() - p.Bits() }

// nth returns the nth address of p, where 0 is the network address. n must be
// less than the size of p.
func nth(p netip.Prefix, n uint64) netip.Addr {
	base := p.Masked().Addr().As16()
	low := binary.BigEndian.Uint64(base[8:])
	binary.BigEndian.PutUint64(base[8:], low+n)
	a := netip.AddrFrom16(base)
	if p.Addr().Is4() {
		a = a.Unmap()
	}
	return a
}
