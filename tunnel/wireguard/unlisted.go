package wireguard

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/host"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
)

// By default, Calico takes a node's IP from its newest interface that has a
// global unicast address, whatever the address's scope, and checks again while
// it runs. It would pick a tunnel address, and the node's pods would become
// unreachable. IPv4 needs no interface address: a local route is enough.

// ensureUnlistedAddresses makes a slot's IPv4 tunnel addresses local without
// assigning them to its device. The routes disappear with the device.
func (t *slotRouting) ensureUnlistedAddresses() error {
	link := &netlink.GenericLink{Index: t.link.index}
	assigned, err := rtnl.Dump(func() ([]netlink.Addr, error) { return t.links.AddrList(link, netlink.FAMILY_V4) })
	if err != nil {
		return fmt.Errorf("listing the addresses of %s: %w", t.link.name, err)
	}
	isPlaceholder := func(a netlink.Addr) bool { return rtnl.SameNet(a.IPNet, rtnl.Host(host.DeviceAddress)) }
	// The kernel flushes a device's routes when it loses its last address.
	if !slices.ContainsFunc(assigned, isPlaceholder) {
		if err := t.links.AddrReplace(link, &netlink.Addr{
			IPNet: rtnl.Host(host.DeviceAddress), Scope: unix.RT_SCOPE_HOST,
		}); err != nil {
			return fmt.Errorf("configure %s with address %s: %w", t.link.name, host.DeviceAddress, err)
		}
	}
	if err := t.ensureLocalRoutes(); err != nil {
		return err
	}
	// These are left from a run without Unlisted.
	for _, a := range slices.DeleteFunc(assigned, isPlaceholder) {
		if err := t.links.AddrDel(link, &a); err != nil {
			return fmt.Errorf("remove address %s from %s: %w", a.IP, t.link.name, err)
		}
	}
	return nil
}

func (t *slotRouting) ensureLocalRoutes() error {
	// The metric keeps the route apart from the kernel's for an assigned address.
	local := netlink.Route{
		LinkIndex: t.link.index, Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
		Protocol: marks.RouteProtocol, Priority: marks.RouteMetric,
	}
	have, err := rtnl.Dump(func() ([]netlink.Route, error) {
		return t.links.RouteListFiltered(netlink.FAMILY_V4, &local,
			netlink.RT_FILTER_OIF|netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return fmt.Errorf("listing the local routes of %s: %w", t.link.name, err)
	}
	missing := slices.Clone(t.addresses)
	for _, r := range have {
		i := slices.IndexFunc(missing, func(a netip.Addr) bool { return rtnl.SameNet(r.Dst, rtnl.Host(a)) })
		switch {
		case r.Priority != marks.RouteMetric:
		case i < 0:
			if err := t.removeRoute(&r); err != nil {
				return err
			}
		case r.Protocol == marks.RouteProtocol: // Otherwise it is replaced below.
			missing = slices.Delete(missing, i, i+1)
		}
	}
	t.repaired("address", len(missing))
	for _, a := range missing {
		local.Dst = rtnl.Host(a)
		if err := t.setRoute(&local); err != nil {
			return err
		}
	}
	return nil
}
