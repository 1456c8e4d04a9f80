package tunnel

import (
	"fmt"
	"iter"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/dev/testenv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A process's namespace is that of its main thread, so reserve that thread: the
// tests move theirs into other namespaces.
func init() { runtime.LockOSThread() }

func TestMain(m *testing.M) {
	endIfAsked()
	serveIfAsked()
	os.Exit(m.Run())
}

var self = netip.MustParseAddr("172.29.1.10")

// inNode runs f in a new network namespace, where eth0 has the address self and
// an MTU of 1500.
func inNode(t *testing.T, f func()) {
	t.Helper()
	testenv.Root(t)
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // Never unlocked: the thread ends, and the namespace with it.
		must(t, unix.Unshare(unix.CLONE_NEWNET))
		link := &netlink.Veth{LinkAttrs: attrs("eth0"), PeerName: "peer"}
		must(t, netlink.LinkAdd(link))
		addr, err := netlink.ParseAddr(self.String() + "/16")
		must(t, err)
		must(t, netlink.AddrAdd(link, addr))
		must(t, netlink.LinkSetUp(link))
		f()
	}()
	<-done
}

func TestEnsureVXLAN(t *testing.T) {
	inNode(t, func() {
		first, err := EnsureVXLAN(Config{Address: self})
		must(t, err)
		if first.MTU != 1450 {
			t.Errorf("the MTU is %d, want 1450", first.MTU)
		}
		link, err := netlink.LinkByName(DefaultName)
		must(t, err)
		if vxlan := link.(*netlink.Vxlan); !vxlan.FlowBased || vxlan.Learning || vxlan.Port != DefaultPort ||
			vxlan.Flags&unix.IFF_UP == 0 {
			t.Errorf("the device is %+v", vxlan)
		}

		again, err := EnsureVXLAN(Config{Address: self})
		if err != nil || again != first {
			t.Errorf("again it is %+v, %v; want %+v", again, err, first)
		}
		other, err := net.ParseMAC("02:11:22:33:44:55")
		must(t, err)
		must(t, netlink.LinkSetHardwareAddr(link, other)) // as systemd-udevd does to a MAC that the kernel chose
		again, err = EnsureVXLAN(Config{Address: self})
		if err != nil || again != first {
			t.Errorf("with another MAC it was %+v, %v; want %+v", again, err, first)
		}
		link, err = netlink.LinkByName(DefaultName)
		if err != nil || link.Attrs().HardwareAddr.String() != first.MAC {
			t.Errorf("its MAC is %s, %v, want %s", link.Attrs().HardwareAddr, err, first.MAC)
		}
		smaller, err := EnsureVXLAN(Config{Address: self, MTU: 1400})
		if err != nil || smaller.Index != first.Index || smaller.MTU != 1400 {
			t.Errorf("with another MTU it is %+v, %v; want the same device", smaller, err)
		}
		moved, err := EnsureVXLAN(Config{Address: self, Port: 8472})
		if err != nil || moved.Index == first.Index {
			t.Errorf("with another port it is %+v, %v; want another device", moved, err)
		}
	})
}

func TestEnsureVXLANLeavesOthersAlone(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func() error
		want    string
	}{
		"a device of the name": {func() error { return netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs(DefaultName)}) }, "not Causeway's"},
		"a VXLAN device at the port": {func() error {
			other := &netlink.Vxlan{LinkAttrs: attrs("other"), FlowBased: true, Port: DefaultPort}
			if err := netlink.LinkAdd(other); err != nil {
				return err
			}
			return netlink.LinkSetUp(other)
		}, "port 4789"},
		"a socket at the port": {func() error {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			t.Cleanup(func() { unix.Close(fd) })
			return unix.Bind(fd, &unix.SockaddrInet4{Port: DefaultPort})
		}, "port 4789"},
	} {
		t.Run(name, func(t *testing.T) {
			inNode(t, func() {
				must(t, c.prepare())
				if _, err := EnsureVXLAN(Config{Address: self}); err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("error is %v, want one about %q", err, c.want)
				}
				if link, err := netlink.LinkByName(DefaultName); err == nil && link.Type() == "vxlan" {
					t.Error("the device was left behind")
				}
			})
		})
	}
}

func TestFindUnderlay(t *testing.T) {
	inNode(t, func() {
		link, err := netlink.LinkByName("eth0")
		must(t, err)
		if index, mtu, err := FindUnderlay(self); err != nil || mtu != 1500 || index != link.Attrs().Index {
			t.Errorf("got link %d, MTU %d, %v", index, mtu, err)
		}
		if _, _, err := FindUnderlay(netip.MustParseAddr("192.0.2.1")); err == nil ||
			!strings.Contains(err.Error(), "192.0.2.1") {
			t.Errorf("an address that no link has: %v", err)
		}
	})
}

func testNode(cluster, n int, cidrs ...string) identity.Tunnel {
	node := identity.Tunnel{
		Cluster: fmt.Sprint("cluster", cluster), ClusterID: identity.ClusterID(cluster), Node: fmt.Sprint("node", n),
		Address: netip.AddrFrom4([4]byte{172, 29, byte(cluster), byte(10 + n)}),
	}
	for _, c := range cidrs {
		node.PodCIDRs = append(node.PodCIDRs, netip.MustParsePrefix(c))
	}
	return node
}

func TestRoutes(t *testing.T) {
	inNode(t, func() {
		ctx := t.Context()
		device, err := EnsureVXLAN(Config{Address: self})
		must(t, err)
		link, err := netlink.LinkByIndex(device.Index)
		must(t, err)
		foreign := netlink.Route{LinkIndex: device.Index, Dst: mustCIDR("10.9.0.0/16"), Scope: netlink.SCOPE_LINK}
		must(t, netlink.RouteAdd(&foreign))
		expect := func(when string, want ...string) {
			t.Helper()
			list, err := netlink.RouteList(link, netlink.FAMILY_V4)
			must(t, err)
			var got []string
			for _, r := range list {
				if r.Protocol != routeProtocol {
					continue
				}
				if r.MTU != 1450 || !r.Src.Equal(self.AsSlice()) {
					t.Errorf("%s: route %s has MTU %d and source %s", when, r.Dst, r.MTU, r.Src)
				}
				got = append(got, r.Dst.String())
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("%s: routes are %v, want %v", when, got, want)
			}
		}
		open := func() *Routes {
			routes, err := NewRoutes(device, self)
			must(t, err)
			return routes
		}
		sister := testNode(1, 1, "10.1.1.0/24")
		west := testNode(2, 0, "10.2.0.0/24", "10.2.8.0/24")

		routes := open()
		for range 2 {
			must(t, routes.Update(ctx, testNode(1, 0, "10.1.0.0/24"))) // This node.
			must(t, routes.Update(ctx, sister))
			must(t, routes.Update(ctx, west))
		}
		expect("told of all", "10.1.1.0/24", "10.2.0.0/24", "10.2.8.0/24")
		west.PodCIDRs = west.PodCIDRs[:1]
		must(t, routes.Update(ctx, west))
		expect("a CIDR less", "10.1.1.0/24", "10.2.0.0/24")
		must(t, routes.Close())

		routes = open() // as a starting agent does
		defer routes.Close()
		none := func(func(identity.Tunnel) bool) {}
		prune := func(desired iter.Seq[identity.Tunnel], synced ...identity.ClusterID) {
			must(t, routes.Prune(ctx, desired, func(id identity.ClusterID) bool { return slices.Contains(synced, id) }))
		}
		prune(none)
		expect("nobody has synced", "10.1.1.0/24", "10.2.0.0/24")
		prune(none, 1)
		expect("cluster 1 has", "10.2.0.0/24")
		prune(slices.Values([]identity.Tunnel{west}), 1, 2)
		expect("all have, one is wanted", "10.2.0.0/24")
		must(t, routes.Delete(ctx, west))
		must(t, routes.Delete(ctx, west))
		expect("deleted")
		if list, err := netlink.RouteList(link, netlink.FAMILY_V4); err != nil || len(list) != 1 {
			t.Errorf("somebody else's route did not stay alone: %v, %v", list, err)
		}
	})
}

func attrs(name string) netlink.LinkAttrs {
	a := netlink.NewLinkAttrs()
	a.Name = name
	return a
}

// must reports an error without ending the goroutine, which is not the test's.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

func mustCIDR(s string) *net.IPNet {
	_, n, err := net.ParseCIDR(s)
	if err != nil {
		panic(err)
	}
	return n
}

// Remove deletes this package's state and nothing else.
func TestRemove(t *testing.T) {
	inNode(t, func() {
		lo, err := netlink.LinkByName("lo")
		must(t, err)
		must(t, netlink.LinkSetUp(lo))
		_, err = EnsureVXLAN(Config{Address: self})
		must(t, err)
		_, err = NewLocalAddresses(self, []netip.Addr{
			netip.MustParseAddr("10.1.0.1"), netip.MustParseAddr("fd10:1::1"),
		})
		must(t, err)
		for _, ip := range []string{"192.0.2.1", "2001:db8::1"} {
			// The second rule is foreign.
			for priority, table := range map[int]int{rulePriority: slotTable + 1, rulePriority + 1: slotTable + 1} {
				rule := netlink.NewRule()
				rule.Src = host(netip.MustParseAddr(ip))
				rule.Priority = priority
				rule.Table = table
				rule.Family = familyOf(netip.MustParseAddr(ip))
				must(t, netlink.RuleAdd(rule))
			}
			unreachable := netlink.Route{
				Table: slotTable + 1, Protocol: routeProtocol, Type: unix.RTN_UNREACHABLE, Priority: unreachableMetric,
				Dst: host(netip.MustParseAddr(ip)),
			}
			must(t, netlink.RouteReplace(&unreachable))
			unreachable.Protocol = unix.RTPROT_STATIC
			unreachable.Priority = 1
			must(t, netlink.RouteReplace(&unreachable))
		}
		for range 2 {
			must(t, Remove())
		}
		links, err := netlink.LinkList()
		must(t, err)
		if len(links) != 3 { // lo, eth0 and its peer
			t.Errorf("%d links are left, want 3", len(links))
		}
		for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
			ours, err := netlink.RouteListFiltered(family, &netlink.Route{Protocol: ownProtocol},
				netlink.RT_FILTER_PROTOCOL|netlink.RT_FILTER_TABLE)
			must(t, err)
			left, err := netlink.RouteListFiltered(family, &netlink.Route{Table: slotTable + 1},
				netlink.RT_FILTER_TABLE)
			must(t, err)
			if len(ours) != 0 || len(left) != 1 {
				t.Errorf("routes left: %v of ours, %v in the table, want none and another's", ours, left)
			}
			rules, err := netlink.RuleListFiltered(family, &netlink.Rule{Table: slotTable + 1}, netlink.RT_FILTER_TABLE)
			must(t, err)
			if len(rules) != 1 || rules[0].Priority != rulePriority+1 {
				t.Errorf("rules left: %v, want another's", rules)
			}
		}
	})
}
