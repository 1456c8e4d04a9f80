package datapath

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// WrongPodLinks returns the indexes in links of the veths that are down, lack
// the route to the pod, or have the wrong MTU or HostMAC. It skips missing
// veths, whose pods have been deleted.
func WrongPodLinks(links []PodLinkConfig) (wrong []int, err error) {
	list, err := Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("listing links: %w", err)
	}
	byName := make(map[string]*netlink.LinkAttrs, len(list))
	for _, l := range list {
		if isPodLink(l) {
			byName[l.Attrs().Name] = l.Attrs()
		}
	}
	routes, err := podRoutes()
	if err != nil {
		return nil, err
	}
	for i, cfg := range links {
		host := byName[cfg.HostLink]
		if host == nil {
			continue
		}
		right := host.Flags&net.FlagUp != 0 && host.MTU == cfg.MTU && host.HardwareAddr.String() == cfg.HostMAC
		for _, a := range cfg.addresses() {
			right = right && routes[a] == host.Index
		}
		if !right {
			wrong = append(wrong, i)
		}
	}
	return wrong, nil
}

// podRoutes maps the destination of each host route to its interface index.
func podRoutes() (map[netip.Addr]int, error) {
	to := map[netip.Addr]int{}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		list, err := Dump(func() ([]netlink.Route, error) { return netlink.RouteList(nil, family) })
		if family == netlink.FAMILY_V6 && errors.Is(err, unix.EOPNOTSUPP) {
			continue // The kernel has no IPv6.
		}
		if err != nil {
			return nil, fmt.Errorf("listing routes: %w", err)
		}
		for _, r := range list {
			if r.Dst == nil {
				continue
			}
			address, _ := netip.AddrFromSlice(r.Dst.IP)
			if ones, bits := r.Dst.Mask.Size(); ones == bits && to[address] == 0 {
				to[address] = r.LinkIndex
			}
		}
	}
	return to, nil
}
