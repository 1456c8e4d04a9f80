package datapath_test

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"causeway/datapath"
	"causeway/internal/dev/testenv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Other software may change the host-side MAC after the pod has recorded it.
func TestPodReachesItsNodeWhateverItsLinksAddress(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		n := newMesh(t, opts, 1).nodes[0]
		pod := n.addPod(300)
		at := netip.AddrPortFrom(n.row.Address, 7004)
		n.ns.do(t, func() {
			serveEcho(t, at)
			link, err := netlink.LinkByName(pod.link.Name)
			must(t, err)
			must(t, netlink.LinkSetHardwareAddr(link, mac("02:11:22:33:44:55")))
			// Repair the link as a starting agent does that does not know its
			// previous MAC.
			must(t, datapath.RepairPodLink(datapath.PodLinkConfig{
				HostLink: pod.link.Name, Address: pod.addr(), MTU: pod.row.MTU,
			}, pod.link.MAC))
		})
		pod.ns.reach(t, at)
	})
}

func TestCreatePodLink(t *testing.T) {
	testenv.Root(t)
	host := newNamespace(t)
	pod := newNamespace(t)
	cfg := datapath.PodLinkConfig{
		NetNS: pod.path(), HostLink: "cw-pod", Address: netip.MustParseAddr("10.1.0.10"), MTU: 1450,
	}
	create := func() (link datapath.PodLink, err error) {
		host.do(t, func() { link, err = datapath.CreatePodLink(cfg) })
		return link, err
	}

	first, err := create()
	if err != nil {
		t.Fatal(err)
	}
	pod.do(t, func() {
		eth0, err := netlink.LinkByName("eth0")
		must(t, err)
		if got := eth0.Attrs(); got.MTU != 1450 || got.HardwareAddr.String() != first.MAC {
			t.Errorf("the pod's end has MTU %d and MAC %s, want 1450 and %s", got.MTU, got.HardwareAddr, first.MAC)
		}
		addrs, err := netlink.AddrList(eth0, netlink.FAMILY_V4)
		must(t, err)
		if len(addrs) != 1 || addrs[0].IPNet.String() != "10.1.0.10/32" {
			t.Errorf("the pod has addresses %v", addrs)
		}
	})

	t.Run("again keeps it", func(t *testing.T) {
		if again, err := create(); err != nil || again != first {
			t.Errorf("got %+v, %v; want %+v", again, err, first)
		}
	})
	t.Run("exists", func(t *testing.T) {
		host.do(t, func() {
			link, ok, err := datapath.PodLinkExists("cw-pod")
			if err != nil || !ok || link.IfIndex != first.IfIndex || link.HostMAC != first.HostMAC {
				t.Errorf("got %+v, %v, %v", link, ok, err)
			}
			if _, ok, err := datapath.PodLinkExists("nothing"); ok || err != nil {
				t.Errorf("a link that isn't there: %v, %v", ok, err)
			}
		})
	})
	t.Run("repair brings back link and route", func(t *testing.T) {
		host.do(t, func() {
			link, err := netlink.LinkByName("cw-pod")
			must(t, err)
			must(t, netlink.LinkSetDown(link)) // deletes the route
			must(t, netlink.LinkSetHardwareAddr(link, mac("02:11:22:33:44:55")))
			cfg.HostMAC = first.HostMAC
			must(t, datapath.RepairPodLink(cfg, first.MAC))
			link, err = netlink.LinkByName("cw-pod")
			if err != nil ||
				link.Attrs().HardwareAddr.String() != first.HostMAC {
				t.Errorf("the node's end has the MAC %s, %v, want %s", link.Attrs().HardwareAddr, err, first.HostMAC)
			}
			routes, err := netlink.RouteGet(cfg.Address.AsSlice())
			must(t, err)
			if len(routes) != 1 || routes[0].LinkIndex != first.IfIndex {
				t.Errorf("the node reaches the pod by %v, want link %d", routes, first.IfIndex)
			}
			missing := datapath.PodLinkConfig{HostLink: "nothing", Address: cfg.Address, MTU: 1450}
			if err := datapath.RepairPodLink(missing, first.MAC); err == nil {
				t.Error("a link that isn't there was repaired")
			}
		})
	})
	t.Run("another address replaces it", func(t *testing.T) {
		cfg.Address = netip.MustParseAddr("10.1.0.11")
		second, err := create()
		if err != nil || second.IfIndex == first.IfIndex {
			t.Errorf("got %+v, %v; want another than %+v", second, err, first)
		}
	})
	t.Run("somebody else's is left alone", func(t *testing.T) {
		host.do(t, func() { must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs("theirs")})) })
		theirs := cfg
		theirs.HostLink = "theirs"
		host.do(t, func() {
			if _, err := datapath.CreatePodLink(theirs); err == nil {
				t.Error("a bridge was taken for a pod's link")
			}
			if err := datapath.DeletePodLink("theirs"); err == nil {
				t.Error("a bridge was deleted as a pod's link")
			}
		})
	})
	t.Run("delete, twice", func(t *testing.T) {
		host.do(t, func() {
			must(t, datapath.DeletePodLink("cw-pod"))
			must(t, datapath.DeletePodLink("cw-pod"))
		})
	})
	t.Run("the node's own namespace", func(t *testing.T) {
		own := cfg
		own.NetNS = host.path()
		host.do(t, func() {
			if _, err := datapath.CreatePodLink(own); err == nil {
				t.Error("the node was connected as a pod")
			}
		})
	})
	t.Run("no such namespace", func(t *testing.T) {
		cfg.NetNS = "/nowhere"
		if _, err := create(); err == nil {
			t.Error("it was connected")
		}
	})
}

// Both addresses are usable immediately and are removed with the link. The host
// side has no address.
func TestCreateDualStackPodLink(t *testing.T) {
	testenv.Root(t)
	host := newNamespace(t)
	pod := newNamespace(t)
	pod.do(t, func() { sysctl(t, "net/ipv6/conf/default/disable_ipv6", "1") })
	cfg := datapath.PodLinkConfig{
		NetNS: pod.path(), HostLink: "cw-pod", Address: netip.MustParseAddr("10.1.0.10"),
		Address6: netip.MustParseAddr("fd00:10::a"), MTU: 1450,
	}
	create := func(cfg datapath.PodLinkConfig) (link datapath.PodLink, err error) {
		host.do(t, func() { link, err = datapath.CreatePodLink(cfg) })
		return link, err
	}
	first, err := create(cfg)
	if err != nil {
		t.Fatal(err)
	}
	pod.do(t, func() {
		eth0, err := netlink.LinkByName("eth0")
		must(t, err)
		for family, want := range map[int]string{
			netlink.FAMILY_V4: "10.1.0.10/32", netlink.FAMILY_V6: "fd00:10::a/128",
		} {
			addrs, err := netlink.AddrList(eth0, family)
			must(t, err)
			addrs = slices.DeleteFunc(addrs, func(a netlink.Addr) bool { return a.IP.IsLinkLocalUnicast() })
			if len(addrs) != 1 || addrs[0].IPNet.String() != want || addrs[0].Flags&unix.IFA_F_TENTATIVE != 0 {
				t.Errorf("the pod has addresses %v, want %s", addrs, want)
			}
			routes, err := netlink.RouteGet(net.ParseIP(map[int]string{
				netlink.FAMILY_V4: "192.0.2.1", netlink.FAMILY_V6: "2001:db8::1",
			}[family]))
			if err != nil || len(routes) != 1 || routes[0].Src.String() != addrs[0].IP.String() {
				t.Errorf("the pod reaches the world by %v, %v; want it from %s", routes, err, addrs[0].IP)
			}
		}
	})
	host.do(t, func() {
		link, err := netlink.LinkByName("cw-pod")
		must(t, err)
		if addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL); err != nil || len(addrs) != 0 {
			t.Errorf("the node's end has addresses %v, %v", addrs, err)
		}
		must(t, netlink.LinkSetDown(link)) // deletes the routes
		must(t, datapath.RepairPodLink(cfg, first.MAC))
		for _, a := range []netip.Addr{cfg.Address, cfg.Address6} {
			routes, err := netlink.RouteGet(a.AsSlice())
			if err != nil || len(routes) != 1 || routes[0].LinkIndex != first.IfIndex {
				t.Errorf("the node reaches %s by %v, %v; want link %d", a, routes, err, first.IfIndex)
			}
		}
	})
	if again, err := create(cfg); err != nil || again != first {
		t.Errorf("again it is %+v, %v; want %+v", again, err, first)
	}
	other := cfg
	other.Address6 = netip.MustParseAddr("fd00:10::b")
	if second, err := create(other); err != nil || second.IfIndex == first.IfIndex {
		t.Errorf("with another address it is %+v, %v; want another than %+v", second, err, first)
	}
	for what, change := range map[string]func(*datapath.PodLinkConfig){
		"without an address":  func(c *datapath.PodLinkConfig) { c.Address = netip.Addr{} },
		"with two of IPv4":    func(c *datapath.PodLinkConfig) { c.Address6 = netip.MustParseAddr("10.1.0.11") },
		"with two of IPv6":    func(c *datapath.PodLinkConfig) { c.Address = netip.MustParseAddr("fd00:10::c") },
		"with an MTU of 1279": func(c *datapath.PodLinkConfig) { c.MTU = 1279 },
		"with IPv4 in IPv6": func(c *datapath.PodLinkConfig) {
			c.Address = netip.MustParseAddr("::ffff:10.1.0.10")
		},
		"with a name of 16 byte": func(c *datapath.PodLinkConfig) { c.HostLink = "0123456789abcdef" },
	} {
		bad := other
		change(&bad)
		if _, err := create(bad); err == nil {
			t.Errorf("it was connected %s", what)
		}
	}
}

func TestCheck(t *testing.T) {
	testenv.Root(t)
	if err := datapath.Check(); err != nil {
		t.Error(err)
	}
}
