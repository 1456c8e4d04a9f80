// Package marks says how Causeway's interfaces, routes and rules are told from those of
// other software.
package marks

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/tunnel/internal/rtnl"
)

// VXLANAlias distinguishes our device from a foreign one with the same name.
const VXLANAlias = "causeway tunnel"

// WireGuardAlias distinguishes our devices from foreign ones with the same name.
const WireGuardAlias = "causeway wireguard"

const (
	// RouteProtocol marks routes and rules as the kernel's, because systemd-networkd deletes
	// all others. Their interface, table and metric identify ours.
	RouteProtocol = unix.RTPROT_KERNEL
	// OwnProtocol marks what systemd-networkd leaves alone anyway: the routes on the loopback
	// interface, and proxy neighbors. An earlier agent may have left it on any route.
	OwnProtocol = 0xca
	// RouteMetric plus the owning cluster's ID is a route's metric. This stores
	// the owner in the kernel, where it survives agent restarts.
	RouteMetric = 1000
)

// RulePriority is the priority of Causeway's routing rules.
const RulePriority = 77

// OwnLinkPrefixes begin the names of pods' and forwarders' interfaces, and of the tunnels.
var OwnLinkPrefixes = []string{"cw", "causeway"}

func IsOwnLink(name string) bool {
	return slices.ContainsFunc(OwnLinkPrefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// IsPodRoute reports whether a route message is about a route of SetPod.
func IsPodRoute(message []byte) bool {
	if len(message) < unix.SizeofRtMsg {
		return false
	}
	m := nl.DeserializeRtMsg(message)
	if m.Protocol != RouteProtocol || m.Table != unix.RT_TABLE_MAIN {
		return false
	}
	attrs, _ := nl.ParseRouteAttr(message[unix.SizeofRtMsg:])
	hasMetric := slices.ContainsFunc(attrs, func(a syscall.NetlinkRouteAttr) bool {
		return a.Attr.Type == unix.RTA_PRIORITY
	})
	return hasMetric && slices.ContainsFunc(attrs, func(a syscall.NetlinkRouteAttr) bool {
		ip, _ := netip.AddrFromSlice(a.Value)
		to := netip.PrefixFrom(ip, int(m.Dst_len))
		return a.Attr.Type == unix.RTA_DST && to.IsSingleIP() && !slices.ContainsFunc(identity.MeshTunnelRanges,
			to.Overlaps)
	})
}

// SmallMTU is the smallest MTU, in bytes, reported to pods: the IPv6 minimum
// (RFC 8200, section 5). On paths with a smaller MTU, the kernel fragments the
// outer packets before they enter WireGuard.
const SmallMTU = 1280

// SlotTable plus a WireGuard slot's number is its routing table.
const SlotTable = 0xca00

// IsOurRoute reports whether this package has installed a route, given the indexes of its devices.
func IsOurRoute(r netlink.Route, devices map[int]bool) bool {
	return r.Protocol == OwnProtocol || (r.Protocol == RouteProtocol && (IsOurTable(r.Table) || devices[r.LinkIndex]))
}

func IsOurTable(table int) bool { return table&^0xff == SlotTable }

// TunnelDevices returns the indexes of the VXLAN and WireGuard devices.
func TunnelDevices() (map[int]bool, error) {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("listing devices: %w", err)
	}

	devices := map[int]bool{}
	for _, link := range links {
		if a := link.Attrs(); a.Alias == VXLANAlias || a.Alias == WireGuardAlias {
			devices[a.Index] = true
		}
	}
	return devices, nil
}

// UnreachableMetric gives the default route of a WireGuard slot the lowest priority in its
// table. It is explicit because IPv6 routes always have a metric.
const UnreachableMetric = 4096
