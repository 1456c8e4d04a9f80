package restricted

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/tunnel/host"
)

var (
	clusterIP = netip.MustParseAddrPort("100.64.64.9:80")
	nodePort  = lb.FrontendKey{Address: netip.MustParseAddr("192.0.2.1"), Port: 30080, Protocol: l4.TCP, Outside: true}
	pod       = netip.MustParseAddrPort("10.1.1.5:8080")
)

// node is a Watcher with a fake kernel, and a restricted Service with a node port.
type node struct {
	*Watcher
	tables *table.Tables

	mu     sync.Mutex
	rules  host.Restrictions
	err    error
	outage string
	resets []string
	open   []identity.Bypass
}

func (n *node) with(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func start(t *testing.T, cilium bool, rulesErr error) *node {
	n := &node{tables: tabletest.New(t), err: rulesErr}
	n.Watcher = New(Config{
		Tables: n.tables, Cluster: "east", Cilium: cilium, Log: slog.New(slog.DiscardHandler),
		Complete:    closedChannel(),
		Publish:     func(_ context.Context, open []identity.Bypass) { n.with(func() { n.open = open }) },
		ProxyOutage: func() string { return n.outage },
		SetRules: func(to host.Restrictions, _ bool) (_ bool, err error) {
			n.with(func() {
				n.rules = to
				err = n.err
			})
			return false, err
		},
		Reset: func(_ context.Context, selects func(lb.FrontendKey, netip.AddrPort) bool) (int, error) {
			n.with(func() { n.resets = append(n.resets, fmt.Sprint(selects(nodePort, pod), selects(nodePort, clusterIP))) })
			return 0, nil
		},
	})
	shop := tabletest.Shop("east", 1, clusterIP.Addr().String(), func(s *lb.Service) { s.Ports[0].NodePort = 30080 })
	port := lb.PortKey{Service: shop.Name, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}
	tabletest.Put(t, n.tables, n.tables.Services, shop)
	tabletest.Put(t, n.tables, n.tables.Frontends,
		lb.Frontend{FrontendKey: nodePort, ServicePort: port, Cluster: "east", L7Target: clusterIP, Restricted: true},
		lb.Frontend{
			Address: clusterIP.Addr(), Port: 80, Protocol: l4.TCP,
			ServicePort: port, Cluster: "east", L7: true, Restricted: true,
		})
	tabletest.Run(t, n.Run)
	synctest.Wait()
	return n
}

const minute = time.Minute + time.Nanosecond

func TestConnectionsAreResetOnceTheKernelAdmitsNoNewOnes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t, false, nil)
		time.Sleep(minute)
		n.with(func() {
			if len(n.resets) > 0 || len(n.rules.NodePorts) != 1 || len(n.rules.Proxied) != 1 {
				t.Errorf("before the frontends are applied: resets %q, rules %+v", n.resets, n.rules)
			}
		})
		for row := range n.tables.Frontends.All(n.tables.DB.ReadTxn()) {
			row.Answer(&table.Status{Kind: table.Done})
		}
		time.Sleep(minute)
		n.with(func() {
			if got := strings.Join(n.resets, ", "); got != "true false, true false" {
				t.Errorf("got %q, want two resets of the connections to pods, and not of those to the proxy", got)
			}
		})
	})
}

func TestStatusNamesClosedPortsAndBypasses(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		expect := func(problems []string, want ...string) {
			t.Helper()
			for i := range max(len(problems), len(want)) {
				if len(problems) != len(want) || !strings.Contains(problems[i], want[i]) {
					t.Fatalf("got %q, want %q", problems, want)
				}
			}
		}
		n := start(t, false, nil)
		expect(append(n.Closed().Messages(), n.Bypasses().Messages()...))
		n.outage = "no room"
		tabletest.Put(t, n.tables, n.tables.GatewayRoutes, &routing.Route{
			ID: routing.ID{Kind: routing.KindRoutePolicy, Namespace: "default", Name: "guard"},
			Parents: []routing.Parent{
				{Service: routing.ServicePort{Service: lb.Name{Namespace: "default", Name: "shop"}, Port: "80"}},
			},
			Filters: []routing.Filter{{Sources: &routing.Sources{}}},
		})
		expect(n.Closed().Messages(), "does not serve: no room (restricted by RoutePolicy default/guard)")
		n.outage = ""
		expect(n.Closed().Messages())
		tabletest.Put(t, n.tables, n.tables.GatewayRoutes, &routing.Route{
			ID: routing.ID{Kind: routing.KindEnvoyConfig, Namespace: "default", Name: "lua"},
			Parents: []routing.Parent{
				{Service: routing.ServicePort{Service: lb.Name{Namespace: "default", Name: "shop"}, Port: "80"}},
			},
			Rules: []routing.Rule{{Closed: &routing.Closed{Status: 503, Reason: "Lua", Guards: true}}},
		})
		expect(n.Closed().Messages(), "its access control is invalid: Lua")

		n = start(t, true, errors.New("no module"))
		expect(n.Bypasses().Messages(), "node ports that Cilium serves", "no module")
		n.with(func() { n.err = nil })
		for row := range n.tables.Frontends.All(n.tables.DB.ReadTxn()) {
			row.Answer(&table.Status{Kind: table.Done})
		}
		time.Sleep(minute)
		expect(n.Bypasses().Messages(), "Cilium")
	})
}

func TestSidecarsArePublished(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t, false, nil)
		for _, has := range []bool{true, false} {
			tabletest.Put(t, n.tables, n.tables.Endpoints, identity.Endpoint{Namespace: "default", Name: "a", Sidecar: has})
			synctest.Wait()
			if got := fmt.Sprint(n.open); (got == "[sidecars]") != has {
				t.Errorf("with a sidecar %t: published %s", has, got)
			}
		}
	})
}

func TestExcludedAddressesAreKeptFromKubeProxy(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t, false, nil)
		port := lb.FrontendKey{Port: 30081, Protocol: l4.TCP}
		ip := lb.FrontendKey{Address: netip.MustParseAddr("192.0.2.9"), Port: 80, Protocol: l4.TCP}

		for _, unexposed := range [][]lb.FrontendKey{{port, ip}, nil} {
			tabletest.Put(t, n.tables, n.tables.Services,
				lb.Service{Cluster: "east", Name: lb.Name{Namespace: "shop", Name: "edge"}, Unexposed: unexposed})
			synctest.Sleep(time.Second)

			n.with(func() {
				want := unexposed != nil
				if slices.Contains(n.rules.NodePorts, port) != want || slices.Contains(n.rules.Translated, ip) != want {
					t.Errorf("with %v excluded, the rules are %+v", unexposed, n.rules)
				}
			})
		}
	})
}

// closedChannel stands for a condition that holds from the start.
func closedChannel() <-chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}
