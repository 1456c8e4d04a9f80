package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// boundTable routes IPv6 sockets that are bound to the tunnel device. IPv4
// needs no route for those.
const boundTable = marks.SlotTable + 0x80

// DeviceAddress exists because loose reverse-path filtering is strict on a
// device without any address. No packet has it.
var DeviceAddress = netip.MustParseAddr("127.0.202.1")

// PrepareForProxies lets sockets that are bound to the tunnel device reach
// addresses that are routed elsewhere, and get replies from them. A chained
// node's proxies connect to the pods of their own cluster that way. It acts on
// the calling thread's network namespace.
func PrepareForProxies(device vxlan.Device, ipv6 bool) error {
	link := &netlink.GenericLink{Index: device.Index, Name: device.Name}
	err := netlink.AddrReplace(link, &netlink.Addr{IPNet: rtnl.Host(DeviceAddress), Scope: unix.RT_SCOPE_HOST})
	if err == nil && ipv6 {
		err = netlink.RouteReplace(boundRoute(device))
	}
	if err == nil && ipv6 {
		err = ensureBoundRule(device)
	}
	if err != nil {
		return fmt.Errorf("prepare %s for the proxies' connections: %w", device.Name, err)
	}
	return nil
}

// KeepForProxies returns an [upkeep.Upkeep] check that restores the effects of
// [PrepareForProxies].
func KeepForProxies(device vxlan.Device, ipv6 bool) func(*upkeep.Repairs) error {
	return func(r *upkeep.Repairs) error {
		prepared, err := isPrepared(device, ipv6)
		if err == nil && !prepared {
			r.Do("route", "the proxies' way into "+device.Name, func() error { return PrepareForProxies(device, ipv6) })
		}
		return err
	}
}

func isPrepared(device vxlan.Device, ipv6 bool) (bool, error) {
	link := &netlink.GenericLink{Index: device.Index}
	addresses, err := rtnl.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(link, netlink.FAMILY_V4) })
	if err != nil {
		return false, fmt.Errorf("list the addresses of %s: %w", device.Name, err)
	}
	if has := slices.ContainsFunc(addresses, func(a netlink.Addr) bool {
		return rtnl.SameNet(a.IPNet, rtnl.Host(DeviceAddress))
	}); !has || !ipv6 {
		return has, nil
	}
	rules, rulesErr := rtnl.Dump(func() ([]netlink.Rule, error) {
		return netlink.RuleListFiltered(netlink.FAMILY_V6, boundRule(device), netlink.RT_FILTER_TABLE)
	})
	routes, err := rtnl.Dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_V6, boundRoute(device), netlink.RT_FILTER_TABLE)
	})
	if err = errors.Join(rulesErr, err); err != nil {
		return false, fmt.Errorf("list routing table %d and its rule: %w", boundTable, err)
	}
	return len(rules) > 0 && len(routes) > 0, nil
}

func ensureBoundRule(device vxlan.Device) error {
	want := boundRule(device)
	rules, err := rtnl.Dump(func() ([]netlink.Rule, error) {
		return netlink.RuleListFiltered(netlink.FAMILY_V6, want, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return err
	}

	copies := slices.DeleteFunc(rules, func(r netlink.Rule) bool { return r.OifName != want.OifName })
	return rtnl.EnsureRule(&netlink.Handle{}, want, copies)
}

func boundRoute(device vxlan.Device) *netlink.Route {
	return &netlink.Route{
		LinkIndex: device.Index, Dst: &net.IPNet{IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)},
		Table: boundTable, Protocol: marks.RouteProtocol,
	}
}

func boundRule(device vxlan.Device) *netlink.Rule {
	rule := netlink.NewRule()
	rule.Priority = marks.RulePriority
	rule.Table = boundTable
	rule.Family = netlink.FAMILY_V6
	rule.OifName = device.Name
	rule.Protocol = marks.RouteProtocol
	return rule
}
