package datapath

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"

	"causeway/internal/routedump"
)

// WrongPodLinks returns the indexes in links of the veths that are down, lack
// the route to the pod, or have the wrong MTU or HostMAC. It skips missing
// veths, whose pods have been deleted.
func WrongPodLinks(links []PodLinkConfig) (wrong []int, err error) {
	list, err := routedump.Retry(netlink.LinkList)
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
	list, err := routedump.Retry(func() (hosts []routedump.Route, err error) {
		err = routedump.Main(func(r routedump.Route) {
			if r.Dst.IsSingleIP() {
				hosts = append(hosts, r)
			}
		})
		return hosts, err
	})
	if err != nil {
		return nil, fmt.Errorf("listing routes: %w", err)
	}

	to := make(map[netip.Addr]int, len(list))
	for _, r := range list {
		if to[r.Dst.Addr()] == 0 {
			to[r.Dst.Addr()] = r.Link
		}
	}
	return to, nil
}
