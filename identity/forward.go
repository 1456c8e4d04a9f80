package identity

import (
	"net/netip"

	"causeway/internal/l4"
)

// A forwarder is an endpoint without processes. The kernel passes some of its
// ports on to a server on the node, or in the node's network. To the rest of the
// mesh it is a pod.

// MaxForwarders limits a node's forwarders. Each has an address in
// [ForwarderSources].
const MaxForwarders = 1022

// ForwarderSources has the CIDRs from which forwarders connect, IPv4 first. These
// addresses never leave the node.
var ForwarderSources = []netip.Prefix{
	netip.MustParsePrefix("169.254.200.0/22"), netip.MustParsePrefix("fdca:5ffd::/64"),
}

// ForwarderHost6 is the address at which forwarders reach their node over IPv6,
// even if it has no other.
var ForwarderHost6 = netip.MustParseAddr("fdca:5ffd::ffff")

// Forward passes one port of a forwarder on to a server. It applies to the
// forwarder's address of the same family as To.
type Forward struct {
	Protocol l4.Protocol    `json:"protocol"`
	Port     uint16         `json:"port"`
	To       netip.AddrPort `json:"to"`
	// ServicePort is the port of [Endpoint.Service] that it serves, if any.
	ServicePort uint16 `json:"servicePort,omitempty"`
}

// ForwarderSource returns the address from which a forwarder connects to a server.
func ForwarderSource(number int, server netip.Addr) netip.Addr {
	cidr := ForwarderSources[0]
	if server.Is6() {
		cidr = ForwarderSources[1]
	}
	b := cidr.Addr().AsSlice()
	b[len(b)-2] |= byte(number >> 8)
	b[len(b)-1] = byte(number)
	source, _ := netip.AddrFromSlice(b)
	return source
}
