package identity

import (
	"net/netip"
	"strings"
)

const ForwarderSuffix = ".external"

// IsForwarderName reports whether an endpoint's name has the form of [ForwarderName].
func IsForwarderName(name string) bool { return strings.HasSuffix(name, ForwarderSuffix) }

// ForwarderCIDRs have the forwarders' IPs in a cluster that is routed by address. No
// node has a route to them, and peers give them aliases. The IPv4 CIDR is
// from the benchmarking range of RFC 2544.
var ForwarderCIDRs = []netip.Prefix{netip.MustParsePrefix("198.19.240.0/20"), netip.MustParsePrefix("fdca:5ffc::/116")}

// AliasCIDR is the default pool of IPv4 aliases. CheckAddress rejects it, so no cluster can
// publish an address in it. Aliases are applied to entries after that check.
var AliasCIDR = netip.MustParsePrefix("244.0.0.0/7")
