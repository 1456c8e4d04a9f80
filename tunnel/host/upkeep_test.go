package host

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/underlay"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// upkeepNode is a node in this network namespace with every object that Upkeep
// maintains.
type upkeepNode struct {
	device vxlan.Device
	routes *Routes
	local  *LocalAddresses
	upkeep *upkeep.Upkeep
	ended  chan error
}

// startUpkeep maintains a node until the returned function is called.
func startUpkeep(t *testing.T) (*upkeepNode, func()) {
	lo, err := netlink.LinkByName("lo")
	must(t, err)
	must(t, netlink.LinkSetUp(lo))
	cfg := vxlan.Config{Address: tunneltest.Self, IPv6: true}
	n := &upkeepNode{ended: make(chan error, 1)}
	n.device, err = vxlan.Ensure(cfg)
	must(t, err)
	n.routes, err = NewRoutes(n.device, tunneltest.Self)
	must(t, err)
	n.local, err = NewLocalAddresses(tunneltest.Self, []netip.Addr{
		netip.MustParseAddr("10.1.0.1"), netip.MustParseAddr("fd10:1::1"),
	})
	must(t, err)
	n.upkeep, err = upkeep.New(slog.New(slog.NewTextHandler(tunneltest.Log{T: t}, nil)))
	must(t, err)
	index, mtu, err := underlay.FindUnderlay(tunneltest.Self)
	must(t, err)
	attach := func() error { // as the datapath does, before the link is up
		link, err := netlink.LinkByIndex(n.device.Index)
		if err == nil && link.Attrs().Flags&unix.IFF_UP != 0 {
			err = errors.New("it is up already")
		}
		return err
	}
	n.upkeep.Add(underlay.KeepUnderlay(tunneltest.Self, index, mtu))
	n.upkeep.Add(vxlan.NewReconciler(cfg, n.device, attach).Keep)
	n.upkeep.Add(n.routes.Keep)
	n.upkeep.Add(n.local.Keep)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { n.ended <- n.upkeep.Run(ctx) }()
	return n, func() {
		cancel()
		must(t, <-n.ended)
		must(t, errors.Join(n.upkeep.Close(), n.routes.Close(), n.local.Close()))
	}
}

// waitFor polls until a condition holds. The timeout only ends a failing test.
func waitFor(t *testing.T, what string, is func() bool) {
	t.Helper()
	if !testenv.Poll(time.Minute, is) {
		t.Errorf("%s: not so after a minute", what)
	}
}

// routeTo returns the link and source address that the node uses to reach an
// address.
func routeTo(to string) (string, string) {
	routes, err := netlink.RouteGet(netip.MustParseAddr(to).AsSlice())
	if err != nil || len(routes) == 0 {
		return "", ""
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return "", ""
	}
	return link.Attrs().Name, routes[0].Src.String()
}

func TestUpkeep(t *testing.T) {
	tunneltest.InNode(t, func() {
		n, end := startUpkeep(t)
		defer end()
		for _, cidrs := range [][]string{{"10.1.1.0/24", "fd10:1:1::/64"}, {"10.2.0.0/24"}} {
			must(t, n.routes.Update(t.Context(), testNode(len(cidrs), 5, cidrs...)))
		}
		must(t, n.local.Update(t.Context(), l7Frontend("100.64.64.1", 80, 1)))
		isWell := func() bool {
			link, err := netlink.LinkByName(vxlan.DefaultName)
			if err != nil || link.Attrs().Index != n.device.Index || link.Attrs().Flags&unix.IFF_UP == 0 ||
				link.Attrs().MTU != n.device.MTU || link.Attrs().HardwareAddr.String() != n.device.MAC {
				return false
			}
			for to, by := range map[string]string{
				"10.1.1.7": vxlan.DefaultName, "fd10:1:1::7": vxlan.DefaultName,
				"10.2.0.7": vxlan.DefaultName, "10.1.0.1": "lo",
				"fd10:1::1": "lo", "100.64.64.1": "lo",
			} {
				if link, _ := routeTo(to); link != by {
					return false
				}
			}
			_, from := routeTo("10.2.0.7")
			return from == tunneltest.Self.String() && readSysctl(t, "ipv4/ip_forward") == "1" &&
				readSysctl(t, "ipv6/conf/all/forwarding") == "1" &&
				readSysctl(t, "ipv4/conf/"+vxlan.DefaultName+"/rp_filter") == "2"
		}
		waitFor(t, "the node is well at first", isWell)
		if got := n.upkeep.Repairs(); len(got) > 0 {
			t.Errorf("repairs of what the agent itself does: %v", got)
		}
		device := func() netlink.Link {
			link, err := netlink.LinkByName(vxlan.DefaultName)
			must(t, err)
			return link
		}
		remove := func(filter netlink.Route, mask uint64) {
			for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
				list, err := netlink.RouteListFiltered(family, &filter, mask)
				must(t, err)
				for _, r := range list {
					must(t, netlink.RouteDel(&r))
				}
			}
		}
		for _, c := range []struct {
			kind, what string
			harm       func()
		}{
			{"route", "routes to pods removed", func() {
				remove(netlink.Route{LinkIndex: device().Attrs().Index}, netlink.RT_FILTER_OIF)
			}},
			{"route", "local routes removed", func() {
				remove(netlink.Route{Protocol: marks.OwnProtocol, Table: unix.RT_TABLE_LOCAL},
					netlink.RT_FILTER_PROTOCOL|netlink.RT_FILTER_TABLE)
			}},
			{"device", "device set down", func() { must(t, netlink.LinkSetDown(device())) }},
			{"route", "device set down and up", func() {
				must(t,
					errors.Join(netlink.LinkSetDown(device()), netlink.LinkSetUp(device())))
			}},
			{"device", "device with another MTU", func() { must(t, netlink.LinkSetMTU(device(), 1300)) }},
			{"device", "device with another MAC", func() {
				must(t, netlink.LinkSetHardwareAddr(device(), net.HardwareAddr{2, 1, 2, 3, 4, 5}))
			}},
			{"device", "device removed", func() { must(t, netlink.LinkDel(device())) }},
			{"sysctl", "forwarding off", func() {
				must(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward",
					[]byte("0"), 0o644))
			}},
			{"sysctl", "IPv6 forwarding off", func() {
				must(t, os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding",
					[]byte("0"), 0o644))
			}},
			{"sysctl", "strict filter", func() {
				must(t, os.WriteFile("/proc/sys/net/ipv4/conf/"+vxlan.DefaultName+"/rp_filter", []byte("1"), 0o644))
			}},
			{"route", "the node's address away for a moment", func() {
				link, err := netlink.LinkByName("eth0")
				must(t, err)
				list, err := netlink.AddrList(link, netlink.FAMILY_V4)
				must(t, err)
				must(t, netlink.AddrDel(link, &list[0]))
				waitFor(t, "status names the address", func() bool {
					return strings.Contains(strings.Join(n.upkeep.Problems().Messages(), "\n"), tunneltest.Self.String())
				})
				must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: list[0].IPNet}))
			}},
		} {
			before := n.upkeep.Repairs()[c.kind]
			c.harm()
			waitFor(t, c.what+", and back", func() bool { return isWell() && n.upkeep.Repairs()[c.kind] > before })
		}
		waitFor(t, "no problem is left", func() bool { return len(n.upkeep.Problems()) == 0 })

		// A persistent conflict is reported, and the foreign device is left alone.
		must(t, netlink.LinkDel(device()))
		other := &netlink.Bridge{LinkAttrs: tunneltest.Attrs(vxlan.DefaultName)}
		for netlink.LinkAdd(other) != nil { // The agent was faster.
			must(t, netlink.LinkDel(device()))
		}
		waitFor(t, "the other device is named", func() bool {
			return strings.Contains(strings.Join(n.upkeep.Problems().Messages(), "\n"),
				"another device (bridge) has its name")
		})
		must(t, netlink.LinkDel(other))
		waitFor(t, "the device is back", isWell)
	})
}

// The configuration for one underlay link does not apply to another.
func TestMovedUnderlay(t *testing.T) {
	for what, change := range map[string]func(netlink.Link){
		"another MTU": func(l netlink.Link) { must(t, netlink.LinkSetMTU(l, 1400)) },
		"another link": func(l netlink.Link) {
			must(t, netlink.LinkDel(l))
			anew := &netlink.Veth{LinkAttrs: tunneltest.Attrs("eth0"), PeerName: "peer"}
			must(t, netlink.LinkAdd(anew))
			addr, err := netlink.ParseAddr(tunneltest.Self.String() + "/16")
			must(t, err)
			must(t, netlink.AddrAdd(anew, addr))
		},
	} {
		tunneltest.InNode(t, func() {
			n, end := startUpkeep(t)
			link, err := netlink.LinkByName("eth0")
			must(t, err)
			change(link)
			if err := <-n.ended; !errors.Is(err, upkeep.ErrMoved) {
				t.Errorf("%s: the upkeep ends with %v", what, err)
			}
			n.ended <- nil
			end()
		})
	}
}
