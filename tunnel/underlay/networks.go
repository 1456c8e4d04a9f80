package underlay

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
)

// widestNetwork is the shortest prefix that names a network, as fc00::/7 does.
// Shorter ones are default routes, or the halves that VPNs put in their place.
const widestNetwork = 7

// siteBits6 is the usual prefix length of an IPv6 site.
const siteBits6 = 48

// ForeignRoutes returns the destination CIDRs of the routes, in any table, that
// Causeway did not install: the node's own networks and its operator's.
func ForeignRoutes() ([]netip.Prefix, error) {
	return foreignRoutes(func(netlink.Route) bool { return true })
}

// A Route is one next hop of a route.
type Route struct {
	To netip.Prefix
	// Via is unset without a gateway, and for a default route's, which leads to any network.
	Via netip.Addr
}

// ForeignHops is like ForeignRoutes, but has an element for each next hop.
func ForeignHops() (all []Route, err error) {
	routers := map[netip.Addr]bool{}
	seen := map[Route]bool{}
	err = visitForeignRoutes(func(to netip.Prefix, r netlink.Route) {
		for _, via := range nextHops(r) {
			if route := (Route{to, via}); to.Bits() < widestNetwork {
				routers[via] = true
			} else if !seen[route] {
				seen[route] = true
				all = append(all, route)
			}
		}
	})

	for i := range all {
		if routers[all[i].Via] {
			all[i].Via = netip.Addr{}
		}
	}
	return all, err
}

// nextHops returns a route's gateways, with an invalid address for a hop that has none.
func nextHops(r netlink.Route) (hops []netip.Addr) {
	paths := r.MultiPath
	if len(paths) == 0 {
		paths = []*netlink.NexthopInfo{{Gw: r.Gw}}
	}
	for _, path := range paths {
		via, _ := netip.AddrFromSlice(path.Gw)
		hops = append(hops, via.Unmap())
	}
	return hops
}

// AttachedNetworks returns the networks that the main table routes over the host's own
// interfaces. A wide route through a gateway is only a way to other networks.
func AttachedNetworks() ([]netip.Prefix, error) {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list the interfaces: %w", err)
	}
	own := map[int]bool{}
	for _, link := range links {
		own[link.Attrs().Index] = marks.IsOwnLink(link.Attrs().Name)
	}

	return foreignRoutes(func(r netlink.Route) bool {
		bits, size := r.Dst.Mask.Size()
		onLink := r.Gw == nil && r.Via == nil && r.MultiPath == nil
		return r.Table == unix.RT_TABLE_MAIN && !own[r.LinkIndex] && (onLink || bits >= min(size/2, siteBits6))
	})
}

// tailscaleCIDR has Tailscale's addresses. It routes them one by one, but drops all
// packets from the CIDR that reach the host on another interface.
var tailscaleCIDR = netip.MustParsePrefix("100.64.0.0/10")

// InterfaceNetworks returns the subnets of the host's interfaces and, if it runs Tailscale,
// the CIDR that Tailscale filters.
func InterfaceNetworks() (subnets []netip.Prefix, filtered netip.Prefix, err error) {
	addresses, err := rtnl.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, filtered, fmt.Errorf("list the node's addresses: %w", err)
	}

	for _, a := range addresses {
		ip, _ := netip.AddrFromSlice(a.IP)
		bits, _ := a.Mask.Size()
		own := netip.PrefixFrom(ip.Unmap(), bits)
		if own.Addr().IsGlobalUnicast() && !own.IsSingleIP() {
			subnets = append(subnets, own.Masked())
		}
		// IPVS puts thousands of cluster IPs on one interface, which its label rules out cheaply.
		if tailscaleCIDR.Contains(own.Addr()) && a.Label != "kube-ipvs0" && isTailscale(a.LinkIndex) {
			filtered = tailscaleCIDR
		}
	}
	return subnets, filtered, nil
}

// isTailscale reports whether an interface may be Tailscale's, whose name is configurable.
func isTailscale(index int) bool {
	link, err := netlink.LinkByIndex(index)
	if err != nil {
		return false
	}
	name := link.Attrs().Name
	return strings.HasPrefix(name, "tailscale") ||
		(link.Type() == "tuntap" && link.Attrs().Alias != marks.WireGuardAlias && !marks.IsOwnLink(name))
}

// CiliumRoutes returns those of ForeignRoutes that Cilium has installed for nodes' pod
// CIDRs, given the index of cilium_host. It marks them as the kernel's, whose own have
// no gateway.
func CiliumRoutes(host int) ([]netip.Prefix, error) {
	return foreignRoutes(func(r netlink.Route) bool {
		return (host != 0 && r.LinkIndex == host) || (r.Protocol == unix.RTPROT_KERNEL && r.Gw != nil)
	})
}

// GatewayRoutes returns those of ForeignRoutes that have a next hop.
func GatewayRoutes() ([]netip.Prefix, error) {
	return foreignRoutes(func(r netlink.Route) bool { return r.Gw != nil || r.Via != nil || r.MultiPath != nil })
}

func foreignRoutes(keep func(netlink.Route) bool) (all []netip.Prefix, err error) {
	err = visitForeignRoutes(func(to netip.Prefix, r netlink.Route) {
		if to.Bits() >= widestNetwork && keep(r) {
			all = append(all, to)
		}
	})
	return all, err
}

// visitForeignRoutes includes the default routes. If the routes change meanwhile, it may
// visit some of them again.
func visitForeignRoutes(visit func(to netip.Prefix, r netlink.Route)) error {
	devices, err := marks.TunnelDevices()
	if err != nil {
		return err
	}

	_, err = rtnl.Dump(func() ([]netlink.Route, error) {
		anyTable := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
		return nil, netlink.RouteListFilteredIter(netlink.FAMILY_ALL, anyTable, netlink.RT_FILTER_TABLE,
			func(r netlink.Route) bool {
				if r.Dst == nil || marks.IsOurRoute(r, devices) ||
					(r.Type != unix.RTN_UNICAST && r.Type != unix.RTN_LOCAL) {
					return true
				}
				if addr, ok := netip.AddrFromSlice(r.Dst.IP); ok {
					bits, _ := r.Dst.Mask.Size()
					visit(netip.PrefixFrom(addr.Unmap(), bits), r)
				}
				return true
			})
	})
	if err != nil {
		return fmt.Errorf("listing this node's routes: %w", err)
	}
	return nil
}
