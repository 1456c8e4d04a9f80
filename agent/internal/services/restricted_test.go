package services

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
)

func restrictShop(clients string) *routing.Route {
	return &routing.Route{
		ID:      routing.ID{Kind: routing.KindRoutePolicy, Namespace: "default", Name: "guard"},
		Parents: []routing.Parent{{Service: shopPort, Clients: clients}},
		Filters: []routing.Filter{{Sources: &routing.Sources{}}},
	}
}

func TestRestrictionOverridesLocalRedirects(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		b, refusals := startDeriver(t, tables, nil)
		redirect := lb.LocalRedirect{
			Policy: lb.Name{Namespace: "default", Name: "cache"}, Service: "shop",
			BackendPorts: []lb.BackendPort{{Protocol: l4.TCP, Port: 80}},
			Backends:     []netip.Addr{netip.MustParseAddr("10.1.1.5")},
		}
		b.SetLocalRedirects([]lb.LocalRedirect{redirect})
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
		expect := func(when string, want bool) {
			t.Helper()
			synctest.Wait()
			txn := tables.DB.ReadTxn()
			restricted := tables.FrontendsOf(txn, shopPort.Service)[0].Object.Restricted
			redirected := len(tables.FrontendsOf(txn, redirect.RowName())) > 0
			if restricted != want || redirected == want || (len(refusals.List()) > 0) != want {
				t.Fatalf("%s: restricted %v, redirected %v, rejections %v", when, restricted, redirected, refusals.List())
			}
		}
		tabletest.Put(t, tables, tables.GatewayRoutes, restrictShop("other"))
		expect("with another namespace's route", false)
		tabletest.Put(t, tables, tables.GatewayRoutes, restrictShop(""))
		expect("with an access control", true)
		tabletest.Remove(t, tables, tables.GatewayRoutes, restrictShop("").ID.String())
		expect("right after its deletion", false)
	})
}

func TestRouteWithBackendTLSNeverFallsBackToPlainText(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		startDeriver(t, tables, nil)
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))

		for _, tls := range []*routing.BackendTLS{nil, {Hostname: "shop"}} {
			backend := routing.Backend{ServicePort: shopPort, Weight: 1, TLS: tls}
			tabletest.Put(t, tables, tables.GatewayRoutes,
				routeTo(routing.KindHTTPRoute, "a", routing.Parent{Service: shopPort}, backend))
			synctest.Wait()

			f := tables.FrontendsOf(tables.DB.ReadTxn(), shopPort.Service)[0].Object
			if !f.L7 || f.Restricted || f.ProxyOnly() != (tls != nil) {
				t.Errorf("with the TLS settings %v: got %+v", tls, f)
			}
		}
	})
}

func TestUDPRouteDoesNotBypassARestriction(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		startDeriver(t, tables, nil)
		udpEdge(t, tables)
		expect := func(when string, want bool) {
			t.Helper()
			synctest.Wait()
			served := false
			for target := range tables.EachTargetOf(tables.DB.ReadTxn(), edgeService) {
				served = served || !target.Address.IsUnspecified()
			}
			if served != want {
				t.Fatalf("%s: the listener has backends: %v", when, served)
			}
		}
		tabletest.Put(t, tables, tables.GatewayRoutes,
			routeTo(routing.KindUDPRoute, "a", onEdge, routing.Backend{ServicePort: shopPort, Weight: 1}))
		expect("at first", true)
		tabletest.Put(t, tables, tables.GatewayRoutes, restrictShop(""))
		expect("with a restricted backend", false)
		tabletest.Remove(t, tables, tables.GatewayRoutes, restrictShop("").ID.String())
		expect("without it", true)
		tabletest.Put(t, tables, tables.GatewayListeners, &routing.Listeners{
			ID: edge, Gateway: edge, Listeners: []routing.Listener{
				{Name: "main", Protocol: routing.UDP, Port: 53, Filters: restrictShop("").Filters},
			},
		})
		expect("with a restricted listener", false)
	})
}

func TestAuthorizersOfListenersAndServicesAreDerived(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		filters := []routing.Filter{{ExternalAuth: &routing.ExternalAuth{Backend: routing.Backend{ServicePort: shopPort}}}}
		for _, want := range []lb.Use{lb.GatewayBackend, lb.GatewayBackend | lb.MeshBackend} {
			tables := tabletest.New(t)
			startDeriver(t, tables, nil)
			tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
			if row := restrictShop(""); want == lb.GatewayBackend {
				tabletest.Put(t, tables, tables.GatewayListeners, &routing.Listeners{
					ID: edge, Gateway: edge, Listeners: []routing.Listener{{Filters: filters}},
				})
			} else {
				row.Parents[0].Service.Service.Name = "other"
				row.Filters = filters
				tabletest.Put(t, tables, tables.GatewayRoutes, row)
			}
			synctest.Wait()
			if got := tables.RoutedPortsOf(tables.DB.ReadTxn(), shopPort.Service); len(got) != 1 || got[0].Use != want {
				t.Errorf("got %+v, want one port with the use %d", got, want)
			}
		}
	})
}
