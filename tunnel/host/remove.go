// Package host maintains what the node's own network stack needs to take part in the
// mesh: nftables tables, connection tracking, routes, local addresses and the
// namespaces of forwarders. Pod traffic does not use these routes.
//
// Each type writes one table or one kind of route, and has a Keep method that restores
// it. [Remove] deletes all of them, and the tunnel's devices.
package host

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/underlay"
)

// Remove deletes this package's devices, routes, rules and nftables tables from
// the calling thread's network namespace, to uninstall a node. Userspace
// WireGuard exits when its device is deleted.
func Remove() error {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("listing devices: %w", err)
	}
	routed := routedCIDRs()

	var errs []error
	for _, link := range links {
		alias := link.Attrs().Alias
		if alias != marks.VXLANAlias && alias != marks.WireGuardAlias && alias != forwarderAlias {
			continue
		}
		if err := netlink.LinkDel(link); err != nil && !errors.Is(err, unix.ENODEV) {
			errs = append(errs, fmt.Errorf("removing device %s: %w", link.Attrs().Name, err))
		}
	}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		errs = append(errs, removeRouting(family))
	}

	// A later installation would take these connections for ones to servers outside the mesh.
	// That only costs an alias, so a failure is none of the removal.
	_ = underlay.ForgetConnections(routed)
	return errors.Join(append(errs, removeFirewall(), ForwarderFirewall{}.Remove(), removeSolicited())...)
}

// routedCIDRs returns the destinations of the routes into the tunnel, as far as it can list them.
func routedCIDRs() (cidrs []netip.Prefix) {
	devices, _ := marks.TunnelDevices()
	routes, _ := rtnl.Dump(func() ([]netlink.Route, error) { return netlink.RouteList(nil, netlink.FAMILY_ALL) })
	for _, r := range routes {
		if r.Dst != nil && r.Priority > marks.RouteMetric && marks.IsOurRoute(r, devices) {
			addr, _ := netip.AddrFromSlice(r.Dst.IP)
			bits, _ := r.Dst.Mask.Size()
			cidrs = append(cidrs, netip.PrefixFrom(addr.Unmap(), bits))
		}
	}
	return cidrs
}

func removeRouting(family int) error {
	rules, err := rtnl.Dump(func() ([]netlink.Rule, error) { return netlink.RuleList(family) })
	if err != nil {
		return fmt.Errorf("listing routing rules: %w", err)
	}
	var errs []error
	for _, r := range rules {
		if r.Priority != marks.RulePriority || !marks.IsOurTable(r.Table) {
			continue
		}
		if err := netlink.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			errs = append(errs, fmt.Errorf("removing the rule for table %d: %w", r.Table, err))
		}
	}
	routes, err := rtnl.Dump(func() ([]netlink.Route, error) { // of all tables
		return netlink.RouteListFiltered(family, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return errors.Join(append(errs, fmt.Errorf("listing routes: %w", err))...)
	}
	for _, r := range routes {
		if !marks.IsOurRoute(r, nil) { // The devices are gone, with their routes.
			continue
		}
		if r.Type == unix.RTN_UNREACHABLE {
			r.LinkIndex = 0 // IPv6 reports the loopback interface here.
		}
		if err := netlink.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
			errs = append(errs, fmt.Errorf("removing the route to %s: %w", r.Dst, err))
		}
	}
	return errors.Join(errs...)
}
