// Package underlay inspects the network that the node is attached to: its interface,
// MTU and carrier, and the addresses that it uses outside the mesh.
package underlay

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/tunnel/internal/pathmtu"
	"causeway/tunnel/internal/rtnl"
)

// Bytes that the tunnel adds to a pod's IP packet: outer IP, UDP (8), VXLAN (8, RFC 7348) and
// the inner Ethernet header (14).
const (
	OverheadIPv4 = 20 + 8 + 8 + 14
	OverheadIPv6 = 40 + 8 + 8 + 14
)

// Bytes that WireGuard adds to a packet: outer IP, UDP (8), and its header and
// authentication tag (32, "WireGuard: Next Generation Kernel Network Tunnel",
// section 5.4.6). The payload is padded to a multiple of 16 bytes.
const (
	wireGuardOverheadIPv4 = 20 + 8 + 32
	wireGuardOverheadIPv6 = 40 + 8 + 32
	wireGuardPadding      = 16
)

// WireGuardMTU returns the WireGuard device MTU in bytes for an underlay MTU
// and family. It is a multiple of 16, so that padded packets still fit: 1440
// for an IPv4 underlay with MTU 1500.
func WireGuardMTU(underlayMTU int, node netip.Addr) int {
	overhead := wireGuardOverheadIPv6
	if node.Unmap().Is4() {
		overhead = wireGuardOverheadIPv4
	}
	return (underlayMTU - overhead) / wireGuardPadding * wireGuardPadding
}

// EncryptedPodMTU returns the pod MTU in bytes for VXLAN inside WireGuard: 1390
// for an IPv4 underlay with MTU 1500.
func EncryptedPodMTU(underlayMTU int, node, tunnel netip.Addr) int {
	return PodMTU(WireGuardMTU(underlayMTU, node), tunnel)
}

// PodMTU returns the pod MTU in bytes for VXLAN over an underlay with the given
// MTU and node's address family.
func PodMTU(underlayMTU int, node netip.Addr) int {
	if node.Unmap().Is4() {
		return underlayMTU - OverheadIPv4
	}
	return underlayMTU - OverheadIPv6
}

// FindUnderlay returns the index and MTU, in bytes, of the interface with the
// node's address.
func FindUnderlay(node netip.Addr) (index, mtu int, err error) {
	link, err := underlayLink(node)
	if err != nil {
		return 0, 0, err
	}
	return link.Attrs().Index, link.Attrs().MTU, nil
}

func underlayLink(node netip.Addr) (netlink.Link, error) {
	indexes, err := linksWith(node)
	if err != nil {
		return nil, err
	}
	if len(indexes) == 0 {
		return nil, fmt.Errorf("no interface has the node's address %s: check node.address in the configuration", node)
	}
	link, err := netlink.LinkByIndex(indexes[0])
	if err != nil {
		return nil, fmt.Errorf("find the interface with the node's address %s: %w", node, err)
	}
	return link, nil
}

// linksWith returns the indexes of the links that have an address.
func linksWith(address netip.Addr) (indexes []int, err error) {
	list, err := rtnl.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, rtnl.FamilyOf(address.Unmap())) })
	if err != nil {
		return nil, fmt.Errorf("listing addresses: %w", err)
	}
	for _, a := range list {
		if ip, ok := netip.AddrFromSlice(a.IP); ok && ip.Unmap() == address.Unmap() {
			indexes = append(indexes, a.LinkIndex)
		}
	}
	return indexes, nil
}

// RecheckPathMTU makes the kernel forget a path MTU that it has learned for a node, if
// no router confirms it within timeout. to has the node's WireGuard or VXLAN port.
// It reports whether one was forgotten.
func RecheckPathMTU(to netip.AddrPort, timeout time.Duration) (bool, error) {
	return pathmtu.Recheck(to, timeout)
}
