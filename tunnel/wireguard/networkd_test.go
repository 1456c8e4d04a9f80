package wireguard

import (
	"errors"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/host"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/tunneltest"
)

func TestWireGuardRoutesSurviveNetworkd(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		s := newStream(t, a, b)
		for _, unlisted := range []bool{false, true} {
			a.close()
			a.cfg.Unlisted = unlisted
			a.open()
			a.close()

			var routes []netlink.Route
			var rules []netlink.Rule
			a.in(func() {
				routes, rules = ourRouting(t)
				markAs06(t)
			})
			a.open()
			s.next(100)
			a.in(func() { wantSafeFromNetworkd(t, len(routes), len(rules)) })
		}
		if sent, lost, _ := s.end(tunneltest.Timeout); lost > 0 {
			t.Errorf("%d of %d packets were lost", lost, sent)
		}

		a.close()
		a.in(func() {
			must(t, host.Remove())
			wantSafeFromNetworkd(t, 0, 0)
		})
	})
}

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
