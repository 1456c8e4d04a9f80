package host

import (
	"fmt"
	"log/slog"
	"maps"
	"testing"

	"github.com/vishvananda/netlink"

	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/underlay"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// A node's routes follow the MTU in its row, but IPv6 routes stay at or above
// the IPv6 minimum.
func TestRoutesOfBothFamilies(t *testing.T) {
	tunneltest.InNode(t, func() {
		device, err := vxlan.Ensure(vxlan.Config{Address: tunneltest.Self, IPv6: true})
		must(t, err)
		link, err := netlink.LinkByIndex(device.Index)
		must(t, err)
		routes, err := NewRoutes(device, tunneltest.Self)
		must(t, err)
		defer routes.Close()
		expect := func(when string, want map[string]string) {
			t.Helper()
			got := map[string]string{}
			for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
				list, err := netlink.RouteList(link, family)
				must(t, err)
				for _, r := range list {
					if r.Protocol == marks.RouteProtocol {
						got[r.Dst.String()] = fmt.Sprint(r.MTU, " from ", r.Src)
					}
				}
			}
			if !maps.Equal(got, want) {
				t.Errorf("%s: routes are %v, want %v", when, got, want)
			}
		}
		near := testNode(1, 1, "10.1.1.0/24", "fd10:1:1::/64")
		far := testNode(2, 0, "10.2.0.0/24", "fd10:2::/64")
		near.MTU = 1390
		far.MTU = 1100
		must(t, routes.Update(t.Context(), near))
		must(t, routes.Update(t.Context(), far))
		expect("told of both", map[string]string{
			"10.1.1.0/24": "1390 from 172.29.1.10", "fd10:1:1::/64": "1390 from <nil>",
			"10.2.0.0/24": "1100 from 172.29.1.10", "fd10:2::/64": "1280 from <nil>",
		})
		near.MTU = 9000
		far.MTU = 1350 // above the device's MTU, and a path that has widened
		must(t, routes.Update(t.Context(), near))
		must(t, routes.Update(t.Context(), far))
		expect("with other MTUs", map[string]string{
			"10.1.1.0/24": "1450 from 172.29.1.10", "fd10:1:1::/64": "1450 from <nil>",
			"10.2.0.0/24": "1350 from 172.29.1.10", "fd10:2::/64": "1350 from <nil>",
		})
		must(t, routes.Delete(t.Context(), far))
		must(t, netlink.LinkSetMTU(link, 1500))
		expect("on a wider device", map[string]string{"10.1.1.0/24": "1450 from 172.29.1.10", "fd10:1:1::/64": "1450 from <nil>"})
		must(t, routes.Delete(t.Context(), near))
		expect("without them", map[string]string{})
	})
}

// Keep restores a route that differs in any attribute, and touches no other.
func TestKeepRestoresChangedRoutes(t *testing.T) {
	tunneltest.InNode(t, func() {
		device, err := vxlan.Ensure(vxlan.Config{Address: tunneltest.Self, IPv6: true})
		must(t, err)
		routes, err := NewRoutes(device, tunneltest.Self)
		must(t, err)
		defer routes.Close()
		node := testNode(1, 1, "10.1.1.0/24", "fd10:1:1::/64")
		node.MTU = 1100 // below the IPv6 minimum
		must(t, routes.Update(t.Context(), node))
		must(t, routes.Update(t.Context(), testNode(2, 0, "10.2.0.0/24")))
		underlay, _, err := underlay.FindUnderlay(tunneltest.Self)
		must(t, err)
		for what, change := range map[string]func(*netlink.Route){
			"MTU":       func(r *netlink.Route) { r.MTU = 1000 },
			"source":    func(r *netlink.Route) { r.Src = nil },
			"interface": func(r *netlink.Route) { r.LinkIndex = underlay },
			"protocol":  func(r *netlink.Route) { r.Protocol++ },
		} {
			route := routes.route(routes.keys(node)[0], node.MTU)
			change(route)
			must(t, netlink.RouteReplace(route))
			repairs := upkeep.NewRepairs(slog.New(slog.DiscardHandler))
			must(t, routes.Keep(repairs))
			must(t, routes.Keep(repairs))
			if n := repairs.Counts()["route"]; n != 1 {
				t.Errorf("%d repairs of a route with another %s, want 1", n, what)
			}
		}
	})
}
