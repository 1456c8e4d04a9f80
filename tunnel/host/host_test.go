package host

import (
	"fmt"
	"iter"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/vxlan"
)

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
	tunneltest.InNode(t, func() {
		ctx := t.Context()
		device, err := vxlan.Ensure(vxlan.Config{Address: tunneltest.Self})
		must(t, err)
		link, err := netlink.LinkByIndex(device.Index)
		must(t, err)
		foreign := netlink.Route{
			LinkIndex: device.Index, Dst: tunneltest.MustCIDR("10.9.0.0/16"), Scope: netlink.SCOPE_LINK,
		}
		must(t, netlink.RouteAdd(&foreign))
		expect := func(when string, want ...string) {
			t.Helper()
			list, err := netlink.RouteList(link, netlink.FAMILY_V4)
			must(t, err)
			var got []string
			for _, r := range list {
				if r.Protocol != marks.RouteProtocol {
					continue
				}
				if r.MTU != 1450 || !r.Src.Equal(tunneltest.Self.AsSlice()) {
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
			routes, err := NewRoutes(device, tunneltest.Self)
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

// must reports an error without ending the goroutine, which is not the test's.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

// Remove deletes this package's state and nothing else.
func TestRemove(t *testing.T) {
	tunneltest.InNode(t, func() {
		lo, err := netlink.LinkByName("lo")
		must(t, err)
		must(t, netlink.LinkSetUp(lo))
		_, err = vxlan.Ensure(vxlan.Config{Address: tunneltest.Self})
		must(t, err)
		_, err = NewLocalAddresses(tunneltest.Self, []netip.Addr{
			netip.MustParseAddr("10.1.0.1"), netip.MustParseAddr("fd10:1::1"),
		})
		must(t, err)
		for _, ip := range []string{"192.0.2.1", "2001:db8::1"} {
			// The second rule is foreign.
			for priority, table := range map[int]int{
				marks.RulePriority: marks.SlotTable + 1, marks.RulePriority + 1: marks.SlotTable + 1,
			} {
				rule := netlink.NewRule()
				rule.Src = rtnl.Host(netip.MustParseAddr(ip))
				rule.Priority = priority
				rule.Table = table
				rule.Family = rtnl.FamilyOf(netip.MustParseAddr(ip))
				must(t, netlink.RuleAdd(rule))
			}
			unreachable := netlink.Route{
				Table: marks.SlotTable + 1, Protocol: marks.RouteProtocol,
				Type: unix.RTN_UNREACHABLE, Priority: marks.UnreachableMetric,
				Dst: rtnl.Host(netip.MustParseAddr(ip)),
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
			ours, err := netlink.RouteListFiltered(family, &netlink.Route{Protocol: marks.OwnProtocol},
				netlink.RT_FILTER_PROTOCOL|netlink.RT_FILTER_TABLE)
			must(t, err)
			left, err := netlink.RouteListFiltered(family, &netlink.Route{Table: marks.SlotTable + 1},
				netlink.RT_FILTER_TABLE)
			must(t, err)
			if len(ours) != 0 || len(left) != 1 {
				t.Errorf("routes left: %v of ours, %v in the table, want none and another's", ours, left)
			}
			rules, err := netlink.RuleListFiltered(family,
				&netlink.Rule{Table: marks.SlotTable + 1}, netlink.RT_FILTER_TABLE)
			must(t, err)
			if len(rules) != 1 || rules[0].Priority != marks.RulePriority+1 {
				t.Errorf("rules left: %v, want another's", rules)
			}
		}
	})
}

func readSysctl(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile("/proc/sys/net/" + path)
	must(t, err)
	return strings.TrimSpace(string(data))
}
