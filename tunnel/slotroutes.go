package tunnel

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
)

// Policy routing for tunnel addresses. Packets from a tunnel address use the
// slot's table, which routes them into WireGuard or rejects them.
const (
	rulePriority = 77
	slotTable    = 0xca00 // plus the slot number
	// unreachableMetric gives the default route the lowest priority in its
	// table. It is explicit because IPv6 routes always have a metric.
	unreachableMetric = 4096
	// smallTOS marks outer packets that exceed the path MTU to their node. Only
	// they match the route with the small MTU.
	smallTOS = 0x10
)

// slotRoute identifies a route in a slot's table.
type slotRoute struct {
	to  netip.Addr // invalid: the unreachable default
	tos int
}

// ensureRoutes reconciles the slot's addresses, routes and rules, and counts
// the repairs.
func (w *WireGuard) ensureRoutes(s *slot) error {
	if err := w.ensureAddresses(s); err != nil {
		return err
	}
	have, err := w.listRoutes(s)
	if err != nil {
		return err
	}
	want := w.wantedRoutes(s)
	missing := 0
	for key, route := range want {
		if h, ok := have[key]; ok && h.LinkIndex == route.LinkIndex && h.MTU == route.MTU && h.Type == route.Type {
			continue
		}
		missing++
		if err := w.setRoute(route); err != nil {
			return err
		}
	}
	w.repaired("route", s, missing)
	for key, route := range have {
		if _, ok := want[key]; !ok && w.pruned {
			if err := w.removeRoute(&route); err != nil {
				return err
			}
		}
	}
	// Add the rules last, when their table is complete.
	return w.ensureRules(s)
}

// addresses returns this node's tunnel addresses of a slot.
func (w *WireGuard) addresses(s *slot) []netip.Addr {
	if mesh := w.cfg.MeshTunnel[s.number]; mesh.IsValid() && mesh != w.cfg.Tunnel[s.number] {
		return []netip.Addr{w.cfg.Tunnel[s.number], mesh}
	}
	return []netip.Addr{w.cfg.Tunnel[s.number]}
}

func isMeshTunnel(a netip.Addr) bool {
	return slices.ContainsFunc(identity.MeshTunnelRanges, func(p netip.Prefix) bool { return p.Contains(a) })
}

func (w *WireGuard) ensureAddresses(s *slot) error {
	if w.cfg.Unlisted && w.cfg.Tunnel[s.number].Is4() {
		return w.ensureUnlistedAddresses(s)
	}
	link := &netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: s.index}}
	missing := w.addresses(s)
	list, err := dump(func() ([]netlink.Addr, error) { return w.links.AddrList(link, familyOf(missing[0])) })
	if err != nil {
		return fmt.Errorf("listing the addresses of %s: %w", s.name, err)
	}
	for _, a := range list {
		ip, _ := netip.AddrFromSlice(a.IP)
		ip = ip.Unmap()
		switch i := slices.Index(missing, ip); {
		case i >= 0 && a.Scope == tunnelAddress(ip).Scope && a.PreferedLft == 0 == ip.Is6():
			missing = slices.Delete(missing, i, i+1)
		case i >= 0 || isMeshTunnel(ip):
			// Left by an earlier agent, either with a scope that the kernel cannot
			// change in place, or with a cluster ID that a peer may now have.
			if err := w.links.AddrDel(link, &a); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
				return fmt.Errorf("remove address %s from %s: %w", ip, s.name, err)
			}
		}
	}
	w.repaired("address", s, len(missing))
	for _, ip := range missing {
		if err := w.links.AddrReplace(link, tunnelAddress(ip)); err != nil {
			return fmt.Errorf("configure %s with address %s: %w", s.name, ip, err)
		}
	}
	return nil
}

// tunnelAddress returns a in a form that the kernel never selects as the source of
// the node's own packets, which would enter the tunnel or be dropped. It does not
// select link-scoped IPv4 addresses for other links, or deprecated IPv6 addresses.
func tunnelAddress(a netip.Addr) *netlink.Addr {
	if a.Is4() {
		return &netlink.Addr{IPNet: host(a), Scope: unix.RT_SCOPE_LINK}
	}
	const forever = math.MaxUint32
	return &netlink.Addr{IPNet: host(a), Flags: unix.IFA_F_NODAD, ValidLft: forever} // The address is unique.
}

func (w *WireGuard) ensureRules(s *slot) error {
	have, err := w.listRules(s)
	if err != nil {
		return err
	}
	missing := w.addresses(s)
	for _, r := range have {
		if i := slices.IndexFunc(missing, func(a netip.Addr) bool { return sameNet(r.Src, host(a)) }); i >= 0 &&
			r.Dst == nil && r.Mark == 0 {
			missing = slices.Delete(missing, i, i+1)
			continue
		}
		if err := w.links.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("removing a rule for table %d: %w", r.Table, err)
		}
	}
	w.repaired("rule", s, len(missing))
	for _, from := range missing {
		if err := w.links.RuleAdd(s.rule(from)); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("add the rule for traffic from %s: %w", from, err)
		}
	}
	return nil
}

// rule directs packets from a tunnel address to the slot's table.
func (s *slot) rule(from netip.Addr) *netlink.Rule {
	rule := netlink.NewRule()
	rule.Priority, rule.Table = rulePriority, slotTable+int(s.number)
	rule.Family, rule.Src = familyOf(from), host(from)
	return rule
}

// listRules returns the rules of our priority that lead to the slot's table.
func (w *WireGuard) listRules(s *slot) ([]netlink.Rule, error) {
	filter := s.rule(w.cfg.Tunnel[s.number])
	list, err := dump(func() ([]netlink.Rule, error) {
		return w.links.RuleListFiltered(filter.Family, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PRIORITY)
	})
	if err != nil {
		return nil, fmt.Errorf("listing routing rules: %w", err)
	}
	return list, nil
}

func (w *WireGuard) wantedRoutes(s *slot) map[slotRoute]*netlink.Route {
	family := familyOf(w.cfg.Tunnel[s.number])
	want := make(map[slotRoute]*netlink.Route, len(w.peers.byKey)+1)
	want[slotRoute{}] = w.unreachable(s)
	for _, p := range w.peers.byKey {
		if familyOf(p.address) != family {
			continue // VXLAN packets have one family.
		}
		for _, r := range w.peerRoutes(s, p) {
			want[slotRoute{p.address, r.Tos}] = r
		}
	}
	return want
}

// peerRoutes returns a peer's routes in the slot's table.
func (w *WireGuard) peerRoutes(s *slot, p *peer) []*netlink.Route {
	route := netlink.Route{
		LinkIndex: s.index, Dst: host(p.address), Table: slotTable + int(s.number), Protocol: routeProtocol,
		Scope: netlink.SCOPE_LINK, Type: unix.RTN_UNICAST,
	}
	if p.address.Is6() {
		route.Scope, route.Priority = netlink.SCOPE_UNIVERSE, 1024
	}
	list := []*netlink.Route{&route}
	if p.small > 0 {
		small := route
		small.Tos, small.MTU, small.MTULock = smallTOS, p.small, true
		list = append(list, &small)
	}
	return list
}

// unreachable returns the default route of the slot's table.
func (w *WireGuard) unreachable(s *slot) *netlink.Route {
	dst := &net.IPNet{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}
	if w.cfg.Tunnel[s.number].Is6() {
		dst = &net.IPNet{IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)}
	}
	return &netlink.Route{
		Dst: dst, Table: slotTable + int(s.number), Protocol: routeProtocol, Type: unix.RTN_UNREACHABLE,
		Priority: unreachableMetric,
	}
}

// listRoutes returns the routes in the slot's table.
func (w *WireGuard) listRoutes(s *slot) (map[slotRoute]netlink.Route, error) {
	filter := &netlink.Route{Table: slotTable + int(s.number)}
	list, err := dump(func() ([]netlink.Route, error) {
		return w.links.RouteListFiltered(familyOf(w.cfg.Tunnel[s.number]), filter, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return nil, fmt.Errorf("listing the routes to tunnel addresses: %w", err)
	}
	have := make(map[slotRoute]netlink.Route, len(list))
	for _, r := range list {
		key := slotRoute{tos: r.Tos}
		if r.Dst != nil {
			if bits, _ := r.Dst.Mask.Size(); bits > 0 {
				to, _ := netip.AddrFromSlice(r.Dst.IP)
				key.to = to.Unmap()
			}
		}
		if r.Type == unix.RTN_UNREACHABLE {
			r.LinkIndex = 0 // IPv6 reports the loopback interface here.
		}
		have[key] = r
	}
	return have, nil
}

func (w *WireGuard) setRoute(route *netlink.Route) error {
	if err := w.links.RouteReplace(route); err != nil {
		return fmt.Errorf("setting the route to tunnel address %s: %w", route.Dst, err)
	}
	return nil
}

func (w *WireGuard) removeRoute(route *netlink.Route) error {
	if err := w.links.RouteDel(route); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("removing the route to tunnel address %s: %w", route.Dst, err)
	}
	return nil
}

// removeRouting deletes the slot's rules and remaining routes.
func (w *WireGuard) removeRouting(s *slot) error {
	rules, err := w.listRules(s)
	if err != nil {
		return err
	}
	routes, err := w.listRoutes(s)
	if err != nil {
		return err
	}
	var errs []error
	for _, r := range rules {
		if err := w.links.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			errs = append(errs, fmt.Errorf("remove the rule for traffic from %s: %w", r.Src, err))
		}
	}
	for _, r := range routes {
		errs = append(errs, w.removeRoute(&r))
	}
	return errors.Join(errs...)
}

func familyOf(a netip.Addr) int {
	if a.Is4() {
		return netlink.FAMILY_V4
	}
	return netlink.FAMILY_V6
}

// host returns a as a /32 or /128 prefix.
func host(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}

func sameNet(a, b *net.IPNet) bool { return a != nil && b != nil && a.String() == b.String() }
