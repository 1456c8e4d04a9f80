package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/routedump"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// Routes maintains tunnel routes to other nodes' pod CIDRs for host processes.
// Its methods are safe for concurrent use, and act on the network namespace of
// the thread that called NewRoutes.
type Routes struct {
	// HasPod, if not nil, keeps Prune from removing a route that SetPod is about to add.
	HasPod func(identity.ClusterID, netip.Prefix) bool

	mu     sync.Mutex
	handle *netlink.Handle
	device int
	mtu    int
	// sources holds the node's own addresses, the underlay address first.
	sources []netip.Addr
	// nodes holds each node's desired routes, and set the MTU of each installed
	// route.
	nodes map[identity.NodeName]nodeRoutes
	set   map[routeKey]int
	// users counts the nodes behind a route by their MTU. All nodes of a cluster
	// that is routed by address share the routes to its ranges.
	users map[routeKey]map[int]int
	// pods holds the routes of SetPod, and podMTU their MTU by cluster.
	pods   map[routeKey]struct{}
	podMTU map[identity.ClusterID]int
	// intact is scratch space for Keep.
	intact map[routeKey]struct{}
}

type nodeRoutes struct {
	keys []routeKey
	mtu  int
}

// routeKey identifies a route.
type routeKey struct {
	prefix netip.Prefix
	owner  identity.ClusterID
}

// NewRoutes returns the Routes for device. sources holds the node's underlay
// address and its address in the other family, if any.
func NewRoutes(device vxlan.Device, sources ...netip.Addr) (*Routes, error) {
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("opening a netlink socket: %w", err)
	}
	return &Routes{
		handle: handle, device: device.Index, mtu: device.MTU, sources: sources,
		nodes: make(map[identity.NodeName]nodeRoutes), set: make(map[routeKey]int),
		users: make(map[routeKey]map[int]int), intact: make(map[routeKey]struct{}),
		pods: make(map[routeKey]struct{}), podMTU: make(map[identity.ClusterID]int),
	}, nil
}

// Close closes the netlink socket. The routes remain.
func (r *Routes) Close() error {
	r.handle.Close()
	return nil
}

// Update adds routes to the node's pod CIDRs and removes those to its previous
// ones. It skips the local node, and pods that another CNI plugin routes.
func (r *Routes) Update(_ context.Context, n identity.Tunnel) error {
	return r.replace(n, nodeRoutes{keys: r.keys(n), mtu: cmp.Or(n.MTU, r.mtu)}, nil)
}

// Delete removes the routes to the node's pod CIDRs.
func (r *Routes) Delete(_ context.Context, n identity.Tunnel) error {
	return r.replace(n, nodeRoutes{}, r.keys(n))
}

// replace makes want a node's routes, and removes its others and those in also
// unless another node needs them. A route has the smallest MTU of its nodes.
func (r *Routes) replace(n identity.Tunnel, want nodeRoutes, also []routeKey) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.nodes[n.NodeName()]
	r.count(want, 1)
	r.count(old, -1)
	r.nodes[n.NodeName()] = want
	if len(want.keys) == 0 {
		delete(r.nodes, n.NodeName())
	}
	var errs []error
	done := make(map[routeKey]bool)
	for _, key := range slices.Concat(want.keys, old.keys, also) {
		if done[key] {
			continue
		}
		done[key] = true
		if key == podsKey(key.owner) {
			errs = append(errs, r.updatePodMTU(key.owner))
			continue
		}
		if len(r.users[key]) == 0 {
			errs = append(errs, r.remove(key))
			continue
		}
		mtu := slices.Min(slices.Collect(maps.Keys(r.users[key])))
		if r.set[key] == mtu && r.users[key][mtu] > 1 {
			continue
		}
		if err := r.handle.RouteReplace(r.route(key, mtu)); err != nil {
			errs = append(errs, fmt.Errorf("setting the route to %s of node %s/%s: %w",
				key.prefix, n.Cluster, n.Node, err))
			continue
		}
		r.set[key] = mtu
	}
	return errors.Join(errs...)
}

func (r *Routes) count(n nodeRoutes, by int) {
	for _, key := range n.keys {
		if r.users[key] == nil {
			r.users[key] = make(map[int]int)
		}
		r.users[key][n.mtu] += by
		if r.users[key][n.mtu] == 0 {
			delete(r.users[key], n.mtu)
		}
		if len(r.users[key]) == 0 {
			delete(r.users, key)
		}
	}
}

// Prune removes stale routes of synced clusters.
func (r *Routes) Prune(
	_ context.Context, desired iter.Seq[identity.Tunnel], synced func(identity.ClusterID) bool,
) error {
	keep := make(map[routeKey]bool)
	for n := range desired {
		for _, key := range r.keys(n) {
			keep[key] = true
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	have, err := r.list()
	if err != nil {
		return err
	}
	var errs []error
	for key := range have {
		if _, pod := r.pods[key]; pod || keep[key] || !synced(key.owner) {
			continue
		}
		if r.HasPod == nil || !r.HasPod(key.owner, key.prefix) {
			errs = append(errs, r.remove(key))
		}
	}
	return errors.Join(errs...)
}

// Keep restores routes after external changes. Pass it to [upkeep.Upkeep.Add], which
// calls it in the right network namespace.
func (r *Routes) Keep(repairs *upkeep.Repairs) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.set) == 0 {
		return nil
	}
	_, err := rtnl.Dump(func() ([]struct{}, error) {
		clear(r.intact)
		return nil, routedump.Main(r.markIntact)
	})
	if err != nil {
		return fmt.Errorf("listing routes: %w", err)
	}
	if len(r.intact) == len(r.set) {
		return nil
	}
	for key, mtu := range r.set {
		if _, ok := r.intact[key]; !ok {
			repairs.Do("route", "the route to pod CIDR "+key.prefix.String(), func() error {
				return r.handle.RouteReplace(r.route(key, mtu))
			})
		}
	}
	return nil
}

// markIntact records a kernel route if it is one of ours, and unchanged.
func (r *Routes) markIntact(have routedump.Route) {
	owner := have.Metric - marks.RouteMetric
	if have.Link != r.device || !isOurProtocol(netlink.RouteProtocol(have.Protocol)) || owner <= 0 || owner > 255 {
		return
	}
	key := routeKey{prefix: have.Dst, owner: identity.ClusterID(owner)}
	if mtu, ok := r.set[key]; ok && have.MTU == r.routeMTU(key, mtu) && have.Src == r.source(key) {
		r.intact[key] = struct{}{}
	}
}

func isOurProtocol(p netlink.RouteProtocol) bool {
	return p == marks.RouteProtocol || p == marks.OwnProtocol
}

// keys returns the routes that the node needs. Those of a numbered node lead to
// aliases only, and so cover no machine that shares a subnet with its pods.
func (r *Routes) keys(n identity.Tunnel) []routeKey {
	if n.Self || n.Unrouted || n.Address == r.sources[0] {
		return nil
	}
	prefixes := slices.Clone(n.Routed())
	var keys []routeKey
	var pairs identity.Aliases
	if n.Number != 0 {
		keys, pairs = append(keys, podsKey(n.ClusterID)), slices.Concat(n.Ranges, n.AddressAliases())
	}
	for _, d := range n.Dual {
		pairs = append(pairs, identity.Alias{Real: d.Real, Local: d.Old}, identity.Alias{Real: d.Real, Local: d.New})
	}
	for _, a := range pairs {
		if (n.Number == 0 || a.Local != a.Real) && !slices.Contains(prefixes, a.Local) {
			prefixes = append(prefixes, a.Local)
		}
	}
	if n.Path.Indirect() && !slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(n.Address) }) {
		prefixes = append(prefixes, netip.PrefixFrom(n.Address, n.Address.BitLen())) // for gossip
	}
	for _, p := range prefixes {
		if p.IsValid() {
			keys = append(keys, routeKey{prefix: p.Masked(), owner: n.ClusterID})
		}
	}
	return keys
}

// list returns our routes from the kernel, with their MTUs.
func (r *Routes) list() (map[routeKey]int, error) {
	have := make(map[routeKey]int, len(r.set))
	filter := &netlink.Route{LinkIndex: r.device}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		_, err := rtnl.Dump(func() ([]struct{}, error) {
			return nil, r.handle.RouteListFilteredIter(family, filter, netlink.RT_FILTER_OIF,
				func(route netlink.Route) bool {
					owner := route.Priority - marks.RouteMetric
					if isOurProtocol(route.Protocol) && route.Dst != nil && owner > 0 && owner <= 255 {
						addr, _ := netip.AddrFromSlice(route.Dst.IP)
						bits, _ := route.Dst.Mask.Size()
						have[routeKey{netip.PrefixFrom(addr.Unmap(), bits), identity.ClusterID(owner)}] = route.MTU
					}
					return true
				})
		})
		if family == netlink.FAMILY_V6 && errors.Is(err, unix.EOPNOTSUPP) {
			continue // The kernel has no IPv6.
		}
		if err != nil {
			return nil, fmt.Errorf("listing routes: %w", err)
		}
	}
	return have, nil
}

func (r *Routes) remove(key routeKey) error {
	delete(r.set, key)
	route := r.route(key, 0)
	route.MTU = 0
	route.Protocol = 0 // Otherwise only a route with these would be removed.
	if err := r.handle.RouteDel(route); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("removing the route to %s: %w", key.prefix, err)
	}
	return nil
}

// route returns the route for key. An mtu of 0 means the device's MTU.
func (r *Routes) route(key routeKey, mtu int) *netlink.Route {
	addr := key.prefix.Addr()
	route := &netlink.Route{
		LinkIndex: r.device,
		Dst:       &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(key.prefix.Bits(), addr.BitLen())},
		Src:       r.source(key).AsSlice(),
		MTU:       r.routeMTU(key, mtu),
		Priority:  marks.RouteMetric + int(key.owner),
		Protocol:  marks.RouteProtocol,
	}
	if addr.Is4() {
		route.Scope = netlink.SCOPE_LINK
	} else {
		// Otherwise Linux raises it with the device's MTU, before the path has
		// widened. In IPv6, the lock does not disable path MTU discovery.
		route.MTULock = true
	}
	return route
}

// routeMTU limits an MTU to what the device and the address family allow.
func (r *Routes) routeMTU(key routeKey, mtu int) int {
	if mtu == 0 || mtu > r.mtu {
		mtu = r.mtu
	}
	if key.prefix.Addr().Is4() {
		return mtu
	}
	return max(mtu, marks.SmallMTU)
}

// source returns the node's address in a route's family, if it has one. Other
// nodes accept only that source IP from this node.
func (r *Routes) source(key routeKey) netip.Addr {
	for _, a := range r.sources {
		if a.IsValid() && a.Is4() == key.prefix.Addr().Is4() {
			return a
		}
	}
	return netip.Addr{}
}
