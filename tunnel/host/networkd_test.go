package host

import (
	"errors"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/underlay"
	"causeway/tunnel/vxlan"
)

// ourRouting returns the routes and rules that this package has installed.
func ourRouting(t *testing.T) (routes []netlink.Route, rules []netlink.Rule) {
	devices, err := marks.TunnelDevices()
	must(t, err)
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		someRoutes, err := netlink.RouteListFiltered(family, &netlink.Route{}, netlink.RT_FILTER_TABLE)
		must(t, err)
		for _, r := range someRoutes {
			if marks.IsOurTable(r.Table) || (devices[r.LinkIndex] && r.Priority >= marks.RouteMetric) {
				routes = append(routes, r)
			}
		}

		someRules, err := netlink.RuleList(family)
		must(t, err)
		rules = append(rules, slices.DeleteFunc(someRules, func(r netlink.Rule) bool {
			return !marks.IsOurTable(r.Table)
		})...)
	}
	return routes, rules
}

// markAs06 gives the routes and rules the protocols of 0.6.0.
func markAs06(t *testing.T) {
	routes, rules := ourRouting(t)
	for _, r := range routes {
		r.Protocol = marks.OwnProtocol
		r.Flags = 0
		if r.Type == unix.RTN_UNREACHABLE {
			r.LinkIndex = 0
			r.MTU = 0
		}
		must(t, netlink.RouteReplace(&r))
	}
	for _, r := range rules {
		old := r
		old.Protocol = 0
		must(t, errors.Join(netlink.RuleAdd(&old), netlink.RuleDel(&r)))
	}
}

// wantSafeFromNetworkd applies systemd-networkd's test for what it must not delete.
func wantSafeFromNetworkd(t *testing.T, wantRoutes, wantRules int) {
	t.Helper()
	routes, rules := ourRouting(t)
	if len(routes) != wantRoutes || len(rules) != wantRules {
		t.Errorf("got %v and %v, want %d routes and %d rules", routes, rules, wantRoutes, wantRules)
	}

	for _, r := range routes {
		if r.Protocol != unix.RTPROT_KERNEL {
			t.Errorf("the route %v has protocol %d", r, r.Protocol)
		}
		if r.Type == unix.RTN_UNREACHABLE && r.MTU == 0 {
			t.Errorf("0.6.0 would neither replace nor remove the route %v", r)
		}
	}
	for _, r := range rules {
		if r.Protocol != unix.RTPROT_KERNEL {
			t.Errorf("the rule %v has protocol %d", r, r.Protocol)
		}
	}
}

func TestTunnelRoutesSurviveNetworkd(t *testing.T) {
	tunneltest.InNode(t, func() {
		device, err := vxlan.Ensure(vxlan.Config{Address: tunneltest.Self, IPv6: true})
		must(t, err)
		west := testNode(2, 0, "10.2.0.0/24", "fd10:2::/64")
		start := func() *Routes {
			routes, err := NewRoutes(device, tunneltest.Self)
			must(t, errors.Join(err, PrepareForProxies(device, true), routes.Update(t.Context(), west)))
			t.Cleanup(func() { routes.Close() })
			return routes
		}

		must(t, start().Update(t.Context(), testNode(3, 0, "10.3.0.0/24", "fd10:3::/64")))
		wantSafeFromNetworkd(t, 5, 1)
		foreign, err := underlay.ForeignRoutes()
		if err != nil || slices.ContainsFunc(foreign, west.PodCIDRs[0].Overlaps) ||
			!slices.Contains(foreign, netip.PrefixFrom(tunneltest.Self, 16).Masked()) {
			t.Errorf("the foreign routes are %v, %v", foreign, err)
		}

		// The third cluster leaves during the upgrade.
		markAs06(t)
		must(t, start().Prune(t.Context(), slices.Values([]identity.Tunnel{west}), func(identity.ClusterID) bool { return true }))
		wantSafeFromNetworkd(t, 3, 1)

		// After a rollback, 0.6.0 adds its rule behind this version's.
		old := boundRule(device)
		old.Protocol = 0
		must(t, netlink.RuleAdd(old))
		start()
		wantSafeFromNetworkd(t, 3, 1)
	})
}
