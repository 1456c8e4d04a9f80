package host

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/lb"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/upkeep"
)

// LocalAddresses reconciles the frontends table into routes in the "local"
// routing table, so that packets to L7 service IPs reach the node's proxy. The
// IPs are not assigned to an interface, where they could be mistaken for node
// IPs. Its methods are safe for concurrent use, and act on the network
// namespace of the thread that called NewLocalAddresses.
type LocalAddresses struct {
	mu       sync.Mutex
	handle   *netlink.Handle
	loopback int
	podSides []netip.Addr
	sources  []netip.Addr
	// frontends maps each L7 frontend to its route.
	frontends map[lb.FrontendKey]routeKey
	// used counts the frontends of a route.
	used map[routeKey]int
	// untracked is nil unless Untrack was called.
	untracked *proxiedRules
}

// NewLocalAddresses adds local routes for podSides, the pod network addresses
// that the L7 proxy connects from. Update adds those of frontends. Host clients
// use the underlay address node as their source IP, or one of podSides for
// services of the other family.
func NewLocalAddresses(node netip.Addr, podSides []netip.Addr) (*LocalAddresses, error) {
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("opening a netlink socket: %w", err)
	}
	l := &LocalAddresses{
		handle: handle, podSides: podSides, frontends: make(map[lb.FrontendKey]routeKey), used: make(map[routeKey]int),
	}
	if err := l.setup(podSides); err != nil {
		handle.Close()
		return nil, err
	}
	// The kernel then filters dumps, and leaves out the routes to all other nodes.
	// The library filters too, so a failure only costs CPU.
	_ = handle.SetStrictCheck(true)
	l.sources = append([]netip.Addr{node.Unmap()}, podSides...)
	return l, nil
}

func (l *LocalAddresses) setup(podSides []netip.Addr) error {
	lo, err := l.handle.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("finding the loopback device: %w", err)
	}
	l.loopback = lo.Attrs().Index
	for _, a := range podSides {
		if err := l.add(podSideKey(a)); err != nil {
			return err
		}
	}
	return nil
}

// podSideKey returns the key of a pod-side address's route, which no cluster owns.
func podSideKey(a netip.Addr) routeKey { return routeKey{prefix: netip.PrefixFrom(a, a.BitLen())} }

// Close closes the netlink socket. The routes remain.
func (l *LocalAddresses) Close() error {
	l.handle.Close()
	if l.untracked != nil {
		return l.untracked.f.Close()
	}
	return nil
}

// Update adds a local route for an L7 frontend. If the frontend stops using L7,
// the route remains until [UnusedAddresses.Update] removes it.
func (l *LocalAddresses) Update(_ context.Context, f lb.Frontend) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !f.L7 || !f.Address.IsValid() {
		return nil
	}
	key := localKey(f)
	if l.frontends[f.FrontendKey] == key {
		return nil
	}
	if err := l.add(key); err != nil {
		return err
	}
	if err := l.untrack(key); err != nil {
		return err
	}
	err := l.release(f.FrontendKey)
	l.frontends[f.FrontendKey] = key
	l.used[key]++
	return err
}

// Delete removes the frontend's local route, unless another L7 frontend has the
// same IP.
func (l *LocalAddresses) Delete(_ context.Context, f lb.Frontend) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.release(f.FrontendKey)
}

// Prune removes stale routes of synced clusters.
func (l *LocalAddresses) Prune(
	_ context.Context, desired iter.Seq[lb.Frontend], synced func(identity.ClusterID) bool,
) error {
	keep := make(map[routeKey]bool)
	for f := range desired {
		if f.L7 {
			keep[localKey(f)] = true
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	have, err := l.list()
	if err != nil {
		return err
	}
	var errs []error
	for key := range have {
		if key.owner != 0 && !keep[key] && l.used[key] == 0 && synced(key.owner) {
			errs = append(errs, l.remove(key))
		}
	}
	return errors.Join(errs...)
}

// Keep restores routes after external changes. Pass it to [upkeep.Upkeep.Add].
func (l *LocalAddresses) Keep(repairs *upkeep.Repairs) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	have, err := l.list()
	if err != nil {
		return err
	}
	keep := func(key routeKey, want *netlink.Route) {
		if h, ok := have[key]; ok && h.Src.Equal(want.Src) {
			return
		}
		what := "the local route for " + key.prefix.Addr().String() + ", used by the L7 proxy"
		if repairs.Do("route", what, func() error { return l.handle.RouteReplace(want) }) {
			have[key] = *want
		}
	}
	for _, a := range l.podSides {
		route := l.route(podSideKey(a))
		route.Src = nil
		keep(podSideKey(a), route)
	}
	for key := range l.used {
		keep(key, l.route(key))
	}
	if l.untracked != nil && !l.untracked.inSync(frontendAddresses(have)) {
		repairs.Do("firewall", "nftables table inet "+proxiedTable, l.untrackAll)
	}
	return nil
}

// Unused returns the reconciler target that removes the routes of frontends
// that stop using L7. It must run after the frontend map is updated, and
// LocalAddresses before. Otherwise packets for the proxy would follow the
// default route.
func (l *LocalAddresses) Unused() *UnusedAddresses { return &UnusedAddresses{l} }

// UnusedAddresses removes obsolete local routes; see [LocalAddresses.Unused].
type UnusedAddresses struct{ l *LocalAddresses }

// Update removes the frontend's local route, unless an L7 frontend has that IP.
func (u *UnusedAddresses) Update(_ context.Context, f lb.Frontend) error {
	if f.L7 {
		return nil
	}
	u.l.mu.Lock()
	defer u.l.mu.Unlock()
	return u.l.release(f.FrontendKey)
}

// Delete does nothing: LocalAddresses does it.
func (u *UnusedAddresses) Delete(context.Context, lb.Frontend) error { return nil }

// Prune does nothing: LocalAddresses does it.
func (u *UnusedAddresses) Prune(context.Context, iter.Seq[lb.Frontend], func(identity.ClusterID) bool) error {
	return nil
}

// release releases a frontend's route, and deletes the route if no other
// frontend uses it.
func (l *LocalAddresses) release(f lb.FrontendKey) error {
	key, known := l.frontends[f]
	if !known {
		return nil
	}
	if l.used[key] == 1 {
		if err := l.remove(key); err != nil {
			return err
		}
		delete(l.used, key)
	} else {
		l.used[key]--
	}
	delete(l.frontends, f)
	return nil
}

func localKey(f lb.Frontend) routeKey {
	a := f.Address.Unmap()
	return routeKey{prefix: netip.PrefixFrom(a, a.BitLen()), owner: identity.ClusterID(f.ClusterID)}
}

func (l *LocalAddresses) add(key routeKey) error {
	if err := l.handle.RouteReplace(l.route(key)); err != nil {
		return fmt.Errorf("add local route for %s for the L7 proxy: %w", key.prefix.Addr(), err)
	}
	return nil
}

func (l *LocalAddresses) remove(key routeKey) error {
	route := l.route(key)
	route.Src = nil // Otherwise only a route with that source would be removed.
	if err := l.handle.RouteDel(route); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("delete local route for %s: %w", key.prefix.Addr(), err)
	}
	return l.track(key)
}

// list returns our local routes from the kernel. Those of pod-side addresses
// have owner 0.
func (l *LocalAddresses) list() (map[routeKey]netlink.Route, error) {
	routes, err := l.routes()
	if err != nil {
		return nil, err
	}
	have := make(map[routeKey]netlink.Route)
	for _, route := range routes {
		owner := route.Priority - marks.RouteMetric
		if owner < 0 || owner > 255 {
			continue
		}
		addr, _ := netip.AddrFromSlice(route.Dst.IP)
		addr = addr.Unmap()
		have[routeKey{prefix: netip.PrefixFrom(addr, addr.BitLen()), owner: identity.ClusterID(owner)}] = route
	}
	return have, nil
}

// routes returns all of this package's local routes.
func (l *LocalAddresses) routes() (all []netlink.Route, err error) {
	filter := &netlink.Route{
		LinkIndex: l.loopback, Protocol: marks.OwnProtocol, Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL,
	}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := rtnl.Dump(func() ([]netlink.Route, error) {
			return l.handle.RouteListFiltered(family, filter,
				netlink.RT_FILTER_OIF|netlink.RT_FILTER_PROTOCOL|netlink.RT_FILTER_TABLE|netlink.RT_FILTER_TYPE)
		})
		if family == netlink.FAMILY_V6 && errors.Is(err, unix.EOPNOTSUPP) {
			continue // The kernel has no IPv6.
		}
		if errors.Is(err, unix.ENOENT) {
			continue // The table does not exist until it gets a route.
		}
		if err != nil {
			return nil, fmt.Errorf("listing local routes: %w", err)
		}
		all = append(all, routes...)
	}
	return slices.DeleteFunc(all, func(r netlink.Route) bool { return r.Dst == nil }), nil
}

// route returns the local route for key. An IPv4 route sets a source IP,
// because host clients would otherwise use the service IP as their source. IPv6
// needs none: the kernel selects only addresses assigned to a device.
func (l *LocalAddresses) route(key routeKey) *netlink.Route {
	addr := key.prefix.Addr()
	route := &netlink.Route{
		LinkIndex: l.loopback,
		Dst:       &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(addr.BitLen(), addr.BitLen())},
		Type:      unix.RTN_LOCAL,
		Table:     unix.RT_TABLE_LOCAL,
		Priority:  marks.RouteMetric + int(key.owner),
		Protocol:  marks.OwnProtocol,
	}
	if !addr.Is4() {
		return route
	}
	route.Scope = netlink.SCOPE_HOST
	for _, source := range l.sources {
		if source.Is4() {
			route.Src = source.AsSlice()
			break
		}
	}
	return route
}
