package rtnl

import (
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
)

func FamilyOf(a netip.Addr) int {
	if a.Is4() {
		return netlink.FAMILY_V4
	}
	return netlink.FAMILY_V6
}

// Host returns a as a /32 or /128 prefix.
func Host(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}

func SameNet(a, b *net.IPNet) bool { return a != nil && b != nil && a.String() == b.String() }
