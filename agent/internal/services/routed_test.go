package services

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
)

var (
	edge     = routing.ID{Kind: routing.KindGateway, Namespace: "default", Name: "edge"}
	onEdge   = routing.Parent{Listener: routing.ListenerKey{Of: edge, Name: "main"}}
	shopPort = routing.ServicePort{Service: lb.Name{Namespace: "default", Name: "shop"}, Port: "80"}
)

func routeTo(kind, name string, parent routing.Parent, backends ...routing.Backend) *routing.Route {
	return &routing.Route{
		ID: routing.ID{Kind: kind, Namespace: "default", Name: name}, Parents: []routing.Parent{parent},
		Rules: []routing.Rule{{Backends: backends}},
	}
}

func TestRolesOutliveTheirRouteForAWhile(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		startDeriver(t, tables, nil)
		expect := func(when string, after time.Duration, want bool) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()
			txn := tables.DB.ReadTxn()
			routed := len(tables.RoutedPortsOf(txn, shopPort.Service)) > 0
			l7 := tables.FrontendsOf(txn, shopPort.Service)[0].Object.L7
			if routed != want || l7 != want {
				t.Fatalf("%s: routed port %v and L7 frontend %v, want %v", when, routed, l7, want)
			}
		}
		route := routeTo(routing.KindHTTPRoute, "a", routing.Parent{Service: shopPort},
			routing.Backend{ServicePort: shopPort, Weight: 1})
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
		expect("without a route", 0, false)
		for range 2 {
			tabletest.Put(t, tables, tables.GatewayRoutes, route)
			expect("with a route", 0, true)
			tabletest.Remove(t, tables, tables.GatewayRoutes, route.ID.String())
			expect("during the grace period", useGrace-time.Second, true)
		}
		tabletest.Put(t, tables, tables.GatewayRoutes, route)
		expect("long after the route came back", 2*useGrace, true)
		tabletest.Remove(t, tables, tables.GatewayRoutes, route.ID.String())
		expect("after the grace period", useGrace+time.Second, false)
	})
}

// udpEdge writes a Gateway with UDP port 53, and the Service shop with one pod in
// each of two clusters.
func udpEdge(t *testing.T, tables *table.Tables) {
	udp := func(s *lb.Service) { s.Ports[0].Protocol = l4.UDP }
	east := tabletest.Backend("east", 1, "10.1.1.2")
	west := tabletest.Backend("west", 2, "10.2.1.2")
	east.Ports[0].Protocol = l4.UDP
	west.Ports[0].Protocol = l4.UDP
	tabletest.Put(t, tables, tables.Services,
		tabletest.Shop("east", 1, "100.64.64.9", udp),
		tabletest.Shop("west", 2, "100.64.128.9", udp))
	tabletest.Put(t, tables, tables.Backends, east, west)
	clusterIP := netip.MustParseAddr("100.64.64.53")
	tabletest.Put(t, tables, tables.Gateways, &routing.Gateway{
		ID:           edge,
		Addresses:    []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1"), clusterIP},
		ClusterIPs:   []netip.Addr{clusterIP},
		Ports:        []routing.Port{{Protocol: l4.UDP, Number: 53, NodePort: 30053}, {Protocol: l4.TCP, Number: 80}},
		SourceRanges: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")},
	})
	tabletest.Put(t, tables, tables.GatewayListeners, &routing.Listeners{
		ID: edge, Gateway: edge, Listeners: []routing.Listener{{Name: "main", Protocol: routing.UDP, Port: 53}},
	})
}

var edgeService = lb.Name{Namespace: "default", Name: "gateway:edge"}

func TestUDPRoute(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		b, _ := startDeriver(t, tables, nil)
		b.SetNodeAddresses([]netip.Addr{netip.MustParseAddr("172.29.1.11"), netip.MustParseAddr("127.0.0.1")})
		udpEdge(t, tables)
		expect := func(when string, want ...string) {
			t.Helper()
			synctest.Wait()
			var got []string
			for target := range tables.EachTargetOf(tables.DB.ReadTxn(), edgeService) {
				if !target.Quarantined {
					got = append(got, target.Address.String())
				}
			}
			if !slices.Equal(got, want) {
				t.Fatalf("%s: new flows go to %v, want %v", when, got, want)
			}
		}
		expect("without a route")
		var frontends []string
		for _, row := range tables.FrontendsOf(tables.DB.ReadTxn(), edgeService) {
			frontends = append(frontends,
				strings.TrimSpace(row.Object.FrontendKey.String()+" "+string(row.Object.Sources)))
		}
		slices.Sort(frontends)
		if want := []string{
			"100.64.64.53:53/UDP", "172.29.1.11:30053/UDP", "172.29.1.11:30053/UDP/outside 198.51.100.0/24",
			"192.0.2.1:53/UDP", "192.0.2.1:53/UDP/outside 198.51.100.0/24", "[2001:db8::1]:53/UDP",
			"[2001:db8::1]:53/UDP/outside none",
		}; !slices.Equal(frontends, want) {
			t.Errorf("frontends are %q, want %q", frontends, want)
		}

		shop := routing.Backend{ServicePort: shopPort, Weight: 1}
		older := routeTo(routing.KindUDPRoute, "z", onEdge, shop)
		newer := routeTo(routing.KindUDPRoute, "a", onEdge, shop, routing.Backend{Weight: 1, Invalid: "not found"})
		newer.Created = 1
		tabletest.Put(t, tables, tables.GatewayRoutes, older, newer)
		expect("with two routes", "10.1.1.2", "10.2.1.2")
		tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("west", "node1", true))
		expect("with a dead node", "10.1.1.2")
		tabletest.Remove(t, tables, tables.Liveness, "west/node1")
		tabletest.Remove(t, tables, tables.GatewayRoutes, older.ID.String())
		expect("with an invalid backend", "10.1.1.2", "10.2.1.2", "::")
		tabletest.Remove(t, tables, tables.Gateways, edge.String())
		expect("without the Gateway")
		if left := tables.FrontendsOf(tables.DB.ReadTxn(), edgeService); len(left) > 0 {
			t.Errorf("%d frontends outlive their Gateway", len(left))
		}
	})
}

// Such a frontend could never have a backend, so status would always fail.
func TestUDPListenersSkipNodeIPsOfAFamilyWithoutPods(t *testing.T) {
	node := eastNode
	node.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.1.1.0/24")}
	gateway := &routing.Gateway{OnNodes: true, Ports: []routing.Port{{Number: 53, Protocol: l4.UDP}}}
	served := func(ip string) bool {
		b := New(tabletest.New(t), node, nil, table.NewRefusals())
		b.SetNodeAddresses([]netip.Addr{netip.MustParseAddr(ip)})
		return len(b.udpRows.udpFrontends(gateway, edgeService)) > 0
	}
	if v4, v6 := served("172.29.1.11"), served("2001:db8::11"); !v4 || v6 {
		t.Errorf("with IPv4 pods, the node's IPv4 address is served: %t, and its IPv6 address: %t", v4, v6)
	}
	node.PodCIDRs = append(node.PodCIDRs, netip.MustParsePrefix("fd00:10:1:1::/64"))
	if !served("2001:db8::11") {
		t.Error("with dual-stack pods, the node's IPv6 address is not served")
	}
}

func TestUDPListenersAreServedInChainedMode(t *testing.T) {
	tables := tabletest.New(t)
	node := eastNode
	node.Chained = true
	b := New(tables, node, nil, table.NewRefusals())
	tabletest.Run(t, b.Run)
	udpEdge(t, tables)
	waitDerived(t, b)
	if list := b.frontends.refusals.List(); len(list) > 0 ||
		len(tables.FrontendsOf(tables.DB.ReadTxn(), edgeService)) == 0 {
		t.Errorf("rejections: %+v", list)
	}
}
