package addressplan

import (
	"net/netip"

	"causeway/identity"
	"causeway/internal/iprange"
)

// DefaultPool is the default alias pool. Its IPv4 CIDR is reserved, so no server
// behind a default route has an address in it.
var DefaultPool = []netip.Prefix{identity.AliasCIDR, netip.MustParsePrefix("fdca:5e00::/24")}

// privateCIDRs are those that no server on the internet has: RFC 1918, 6598, 2544 and 4193.
var privateCIDRs = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("198.18.0.0/15"), netip.MustParsePrefix("fc00::/7"),
}

// IsPublic reports whether servers on the internet may have addresses in a CIDR.
func IsPublic(cidr netip.Prefix) bool {
	return !iprange.AnyContains(privateCIDRs, cidr)
}
