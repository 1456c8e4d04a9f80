package testbed

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A path that fragments crosses a Linux router whose route has the path's MTU. It
// fragments IPv4 packets without DF, and responds to other large packets with an
// ICMP error. The machines have no route to it: the underlay readdresses their frames.
const (
	narrowRouterName = "Narrow" // Capitalized, so that no cluster has this name.
	hostNarrowRouter = 254
	minRouterMTU6    = 1280
)

// narrowRouterSysctls make it forward packets out of the interface on which they
// arrived, without telling their senders of a shorter way.
var narrowRouterSysctls = []string{
	"ipv4/ip_forward=1", "ipv6/conf/all/forwarding=1",
	"ipv4/conf/all/send_redirects=0", "ipv4/conf/default/send_redirects=0",
	"ipv4/conf/all/rp_filter=0", "ipv4/conf/default/rp_filter=0",
}

// noRedirects drops IPv6 redirects, which have no sysctl.
const noRedirects = `table inet narrow {
	chain output {
		type filter hook output priority filter
		icmpv6 type nd-redirect drop
	}
}`

// checkRoutable returns an error if the router cannot be put on a path.
func (s *State) checkRoutable(p PathMTU) error {
	if s.Underlay == UnderlayIPv6 && p.Size < minRouterMTU6 {
		return fmt.Errorf("invalid MTU of %d bytes: an IPv6 router needs at least %d", p.Size, minRouterMTU6)
	}

	a, _ := s.placeOf(p.A)
	b, _ := s.placeOf(p.B)
	if a.bridge() == b.bridge() && a.bridge() != plan.BridgeName {
		return fmt.Errorf("%s and %s share a private network, which has no router: omit --fragment", p.A, p.B)
	}
	return nil
}

// routeNarrowPaths gives the router a route for each path that fragments, and
// returns the MAC to which each path's frames must go. The routes of healed paths
// remain, but get no packets.
func (fi *faultInjector) routeNarrowPaths(ctx context.Context, s *State) (map[path][6]byte, error) {
	mtus, err := s.mtus(s.PathMTUs, true)
	if err != nil || len(mtus) == 0 {
		return nil, err
	}
	ns := fi.nodeNS(narrowRouterName, routerName)
	if err := fi.makeNarrowRouter(ctx, s, ns); err != nil {
		return nil, fmt.Errorf("creating the router that fragments: %w", err)
	}

	macs := map[path][6]byte{}
	err = host.WithHandle(ns, func(h *netlink.Handle) error {
		for p, mtu := range mtus {
			device := plan.UplinkName
			if plan.Internet(p.To.Is6()).Contains(p.To) {
				device = publicName
			}
			if err := routeWithMTU(h, p, device, mtu); err != nil {
				return fmt.Errorf("routing %v: %w", p, err)
			}
			macs[p] = [6]byte(macOf(ns, device))
		}
		return nil
	})
	return macs, err
}

// makeNarrowRouter connects the router to the underlay, and to the public network
// if there is one, unless it exists.
func (fi *faultInjector) makeNarrowRouter(ctx context.Context, s *State, ns string) error {
	if fileExists(host.NetnsPath(ns)) {
		return nil
	}
	if err := createNS(ns); err != nil {
		return err
	}
	if err := setSysctls(ns, narrowRouterSysctls...); err != nil {
		return err
	}
	ipv6 := s.Underlay == UnderlayIPv6
	if ipv6 {
		if err := runNFT(ctx, ns, noRedirects); err != nil {
			return err
		}
	}

	u := fi.underlay()
	err := u.uplink(ns, plan.BridgeName, portName(narrowRouterName, routerName), s.Underlay.address(0, hostNarrowRouter))
	if err != nil {
		return err
	}
	for _, c := range s.Clusters {
		if c.Router != nil {
			public := netip.PrefixFrom(plan.OnInternet(ipv6, 0, plan.HostRouter), plan.Internet(ipv6).Bits())
			return u.cable(ns, publicName, internetBridge, portName(narrowRouterName, "outside"), public)
		}
	}
	return nil
}

// routeWithMTU sets the route of one path. Each source has its own table, so that
// the paths to one machine can differ.
func routeWithMTU(h *netlink.Handle, p path, device string, mtu int) error {
	link, err := h.LinkByName(device)
	if err != nil {
		return err
	}
	from := p.From.As16()
	table := 1<<16 + int(binary.BigEndian.Uint16(from[14:]))
	if p.From.Is6() {
		table += int(binary.BigEndian.Uint16(from[6:])) << 16
	}

	route := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: hostNet(p.To), Table: table, MTU: mtu, MTULock: true}
	if err := h.RouteReplace(route); err != nil {
		return err
	}

	rule := netlink.NewRule()
	rule.Src = hostNet(p.From)
	rule.Table = table
	rule.Priority = 100
	if err := h.RuleAdd(rule); err != nil && !errors.Is(err, unix.EEXIST) {
		return err
	}
	return nil
}

func hostNet(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}
