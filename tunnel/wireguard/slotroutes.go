package wireguard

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
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
)

// Policy routing for tunnel addresses. Packets from a tunnel address use the
// slot's table, which routes them into WireGuard or rejects them.
const (
	// smallTOS marks outer packets that exceed the path MTU to their node. Only
	// they match the route with the small MTU.
	smallTOS = 0x10
)

// slotRoute identifies a route in a slot's table.
type slotRoute struct {
	to  netip.Addr // invalid: the unreachable default
	tos int
}

// slotRouting maintains a slot's tunnel addresses, routing table and rules.
type slotRouting struct {
	links *netlink.Handle
	link  *slotLink
	table int
	// own holds the primary tunnel address, and then any secondary one. addresses
	// also has those of alias IDs; see idalias.go.
	own, addresses []netip.Addr
	unlisted       bool // see WireGuardConfig.Unlisted
	// repaired is called with the number of objects of a kind that were missing.
	repaired func(kind string, n int)
}

// tunnelAddresses returns this node's tunnel addresses for a slot.
func (cfg *Config) tunnelAddresses(slot uint8) []netip.Addr {
	if mesh := cfg.MeshTunnel[slot]; mesh.IsValid() && mesh != cfg.Tunnel[slot] {
		return []netip.Addr{cfg.Tunnel[slot], mesh}
	}
	return []netip.Addr{cfg.Tunnel[slot]}
}

// ensure reconciles the addresses, routes and rules. It deletes unknown routes
// only if prune is set.
func (t *slotRouting) ensure(peers *peers, prune bool) error {
	t.addresses = t.wantedAddresses(peers)
	if err := t.ensureAddresses(); err != nil {
		return err
	}
	have, err := t.listRoutes()
	if err != nil {
		return err
	}
	want := t.wantedRoutes(peers)
	missing := 0
	for key, route := range want {
		h, ok := have[key]
		if ok && h.LinkIndex == route.LinkIndex && h.MTU == route.MTU && h.Type == route.Type && h.Protocol == route.Protocol {
			continue
		}
		missing++
		if err := t.setRoute(route); err != nil {
			return err
		}
	}
	t.repaired("route", missing)
	for key, route := range have {
		if _, ok := want[key]; !ok && prune {
			if err := t.removeRoute(&route); err != nil {
				return err
			}
		}
	}
	// Add the rules last, when their table is complete.
	return t.ensureRules()
}

func isMeshTunnel(a netip.Addr) bool {
	return slices.ContainsFunc(identity.MeshTunnelRanges, func(p netip.Prefix) bool { return p.Contains(a) })
}

func (t *slotRouting) ensureAddresses() error {
	if t.unlisted && t.addresses[0].Is4() {
		return t.ensureUnlistedAddresses()
	}
	link := &netlink.GenericLink{Index: t.link.index}
	missing := slices.Clone(t.addresses)
	list, err := rtnl.Dump(func() ([]netlink.Addr, error) { return t.links.AddrList(link, rtnl.FamilyOf(missing[0])) })
	if err != nil {
		return fmt.Errorf("listing the addresses of %s: %w", t.link.name, err)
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
			if err := t.links.AddrDel(link, &a); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
				return fmt.Errorf("remove address %s from %s: %w", ip, t.link.name, err)
			}
		}
	}
	t.repaired("address", len(missing))
	for _, ip := range missing {
		if err := t.links.AddrReplace(link, tunnelAddress(ip)); err != nil {
			return fmt.Errorf("configure %s with address %s: %w", t.link.name, ip, err)
		}
	}
	return nil
}

// tunnelAddress returns a in a form that the kernel never selects as the source of
// the node's own packets, which would enter the tunnel or be dropped. It does not
// select link-scoped IPv4 addresses for other links, or deprecated IPv6 addresses.
func tunnelAddress(a netip.Addr) *netlink.Addr {
	if a.Is4() {
		return &netlink.Addr{IPNet: rtnl.Host(a), Scope: unix.RT_SCOPE_LINK}
	}
	const forever = math.MaxUint32
	return &netlink.Addr{IPNet: rtnl.Host(a), Flags: unix.IFA_F_NODAD, ValidLft: forever} // The address is unique.
}

func (t *slotRouting) ensureRules() error {
	have, err := t.listRules()
	if err != nil {
		return err
	}
	found := map[netip.Addr][]netlink.Rule{}
	for _, r := range have {
		i := slices.IndexFunc(t.addresses, func(a netip.Addr) bool { return rtnl.SameNet(r.Src, rtnl.Host(a)) })
		if i >= 0 && r.Dst == nil && r.Mark == 0 {
			found[t.addresses[i]] = append(found[t.addresses[i]], r)
			continue
		}
		if err := t.links.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("removing a rule for table %d: %w", r.Table, err)
		}
	}

	t.repaired("rule", len(t.addresses)-len(found))
	for _, from := range t.addresses {
		if err := rtnl.EnsureRule(t.links, t.rule(from), found[from]); err != nil {
			return fmt.Errorf("add the rule for traffic from %s: %w", from, err)
		}
	}
	return nil
}

// rule directs packets from a tunnel address to the slot's table.
func (t *slotRouting) rule(from netip.Addr) *netlink.Rule {
	rule := netlink.NewRule()
	rule.Priority = marks.RulePriority
	rule.Table = t.table
	rule.Family, rule.Src = rtnl.FamilyOf(from), rtnl.Host(from)
	rule.Protocol = marks.RouteProtocol
	return rule
}

// listRules returns the rules of our priority that lead to the slot's table.
func (t *slotRouting) listRules() ([]netlink.Rule, error) {
	filter := t.rule(t.addresses[0])
	list, err := rtnl.Dump(func() ([]netlink.Rule, error) {
		return t.links.RuleListFiltered(filter.Family, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PRIORITY)
	})
	if err != nil {
		return nil, fmt.Errorf("listing routing rules: %w", err)
	}
	return list, nil
}

func (t *slotRouting) wantedRoutes(peers *peers) map[slotRoute]*netlink.Route {
	family := rtnl.FamilyOf(t.addresses[0])
	want := make(map[slotRoute]*netlink.Route, len(peers.byKey)+1)
	want[slotRoute{}] = t.unreachable()
	for _, p := range peers.byKey {
		if rtnl.FamilyOf(p.address) != family {
			continue // VXLAN packets have one family.
		}
		for _, r := range t.peerRoutes(p) {
			want[slotRoute{p.address, r.Tos}] = r
		}
	}
	return want
}

// peerRoutes returns a peer's routes in the slot's table.
func (t *slotRouting) peerRoutes(p *peer) []*netlink.Route {
	route := netlink.Route{
		LinkIndex: t.link.index, Dst: rtnl.Host(p.address), Table: t.table, Protocol: marks.RouteProtocol,
		Scope: netlink.SCOPE_LINK, Type: unix.RTN_UNICAST,
	}
	if p.address.Is6() {
		route.Scope = netlink.SCOPE_UNIVERSE
		route.Priority = 1024
	}
	list := []*netlink.Route{&route}
	if p.fragmentSize > 0 {
		small := route
		small.Tos = smallTOS
		small.MTU = p.fragmentSize
		small.MTULock = true
		list = append(list, &small)
	}
	return list
}

// unreachable returns the default route of the slot's table.
func (t *slotRouting) unreachable() *netlink.Route {
	dst := &net.IPNet{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}
	if t.addresses[0].Is6() {
		dst = &net.IPNet{IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)}
	}
	return &netlink.Route{
		Dst: dst, Table: t.table, Protocol: marks.RouteProtocol, Type: unix.RTN_UNREACHABLE,
		Priority: marks.UnreachableMetric, MTU: unreachableMTU06,
	}
}

// listRoutes returns the routes in the slot's table.
func (t *slotRouting) listRoutes() (map[slotRoute]netlink.Route, error) {
	filter := &netlink.Route{Table: t.table}
	list, err := rtnl.Dump(func() ([]netlink.Route, error) {
		return t.links.RouteListFiltered(rtnl.FamilyOf(t.addresses[0]), filter, netlink.RT_FILTER_TABLE)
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

func (t *slotRouting) setRoute(route *netlink.Route) error {
	if err := t.links.RouteReplace(route); err != nil {
		return fmt.Errorf("setting the route to tunnel address %s: %w", route.Dst, err)
	}
	return nil
}

func (t *slotRouting) removeRoute(route *netlink.Route) error {
	if err := t.links.RouteDel(route); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("removing the route to tunnel address %s: %w", route.Dst, err)
	}
	return nil
}

// remove deletes the slot's rules and remaining routes.
func (t *slotRouting) remove() error {
	rules, err := t.listRules()
	if err != nil {
		return err
	}
	routes, err := t.listRoutes()
	if err != nil {
		return err
	}
	var errs []error
	for _, r := range rules {
		if err := t.links.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			errs = append(errs, fmt.Errorf("remove the rule for traffic from %s: %w", r.Src, err))
		}
	}
	for _, r := range routes {
		errs = append(errs, t.removeRoute(&r))
	}
	return errors.Join(errs...)
}

// apply updates the routes of the peers in d.
func (t *slotRouting) apply(d peerDiff) error {
	want := map[slotRoute]bool{}
	family := rtnl.FamilyOf(t.addresses[0])
	add := func(p *peer) error {
		if rtnl.FamilyOf(p.address) != family {
			return nil
		}
		for _, r := range t.peerRoutes(p) {
			want[slotRoute{p.address, r.Tos}] = true
			if err := t.setRoute(r); err != nil {
				return err
			}
		}
		return nil
	}
	for _, p := range d.added {
		if err := add(p); err != nil {
			return err
		}
	}
	old := d.removed
	for _, c := range d.changed {
		old = append(old[:len(old):len(old)], c.old)
		if err := add(c.new); err != nil {
			return err
		}
	}
	for _, p := range old {
		if rtnl.FamilyOf(p.address) != family {
			continue
		}
		for _, r := range t.peerRoutes(p) {
			if want[slotRoute{p.address, r.Tos}] {
				continue
			}
			if err := t.removeRoute(r); err != nil {
				return err
			}
		}
	}
	return nil
}
