package host

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
	"causeway/tunnel/upkeep"
)

// virtualMetric is above the metrics of [LocalAddresses], which therefore leaves
// these routes alone.
const virtualMetric = marks.RouteMetric + 256

// VirtualIPs maintains the local routes that deliver Gateways' addresses to the
// node's stack. Its methods are safe for concurrent use.
type VirtualIPs struct {
	locals *LocalAddresses
	mu     sync.Mutex
	routed map[netip.Addr]bool
}

// NewVirtualIPs adopts the routes of an earlier agent. It uses the netlink socket
// and source addresses of locals.
func NewVirtualIPs(locals *LocalAddresses) (*VirtualIPs, error) {
	v := &VirtualIPs{locals: locals, routed: map[netip.Addr]bool{}}
	have, err := v.list()
	for a := range have {
		v.routed[a] = true
	}
	return v, err
}

// Add adds a route for each address, and keeps existing ones.
func (v *VirtualIPs) Add(addresses map[netip.Addr]bool) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	var errs []error
	for a := range addresses {
		if v.routed[a] {
			continue
		}
		if err := v.locals.handle.RouteReplace(v.route(a)); err != nil {
			errs = append(errs, fmt.Errorf("adding the local route for Gateway address %s: %w", a, err))
			continue
		}
		v.routed[a] = true
	}
	return errors.Join(errs...)
}

// Retain removes the routes of all other addresses.
func (v *VirtualIPs) Retain(addresses map[netip.Addr]bool) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	var errs []error
	for a := range v.routed {
		if addresses[a] {
			continue
		}
		route := v.route(a)
		route.Src = nil // An earlier agent may have had another.
		if err := v.locals.handle.RouteDel(route); err != nil && !errors.Is(err, unix.ESRCH) {
			errs = append(errs, fmt.Errorf("removing the local route for Gateway address %s: %w", a, err))
			continue
		}
		delete(v.routed, a)
	}
	return errors.Join(errs...)
}

// Keep restores routes after external changes. Pass it to [upkeep.Upkeep.Add].
func (v *VirtualIPs) Keep(repairs *upkeep.Repairs) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.routed) == 0 {
		return nil
	}
	have, err := v.list()
	if err != nil {
		return err
	}
	for a := range v.routed {
		want := v.route(a)
		if h, ok := have[a]; !ok || !h.Src.Equal(want.Src) {
			repairs.Do("route", "the local route for Gateway address "+a.String(), func() error {
				return v.locals.handle.RouteReplace(want)
			})
		}
	}
	return nil
}

func (v *VirtualIPs) route(a netip.Addr) *netlink.Route {
	route := v.locals.route(routeKey{prefix: netip.PrefixFrom(a, a.BitLen())})
	route.Priority = virtualMetric
	return route
}

func (v *VirtualIPs) list() (map[netip.Addr]netlink.Route, error) {
	routes, err := v.locals.routes()
	have := map[netip.Addr]netlink.Route{}
	for _, route := range routes {
		if route.Priority == virtualMetric {
			a, _ := netip.AddrFromSlice(route.Dst.IP)
			have[a.Unmap()] = route
		}
	}
	return have, err
}
