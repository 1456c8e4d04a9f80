package ui

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/observe/api"
)

// addGateway gives east a Gateway with traffic, and a certificate with time left.
// It must be called before a UI starts.
func (m *fakeMesh) addGateway(left time.Duration) {
	ref := func(kind, namespace, name string) api.ObjectRef {
		return api.ObjectRef{Kind: kind, Namespace: namespace, Name: name}
	}
	web := ref("HTTPRoute", "shop", "web")
	orders := ref("HTTPRoute", "shop", "orders")
	split := ref("HTTPRoute", "shop", "split")
	end := time.Now().Add(left)
	m.gateways = api.GatewayList{
		Gateways: []api.Gateway{{
			ObjectRef: ref("Gateway", "infra", "edge"), Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.10")},
			Listeners: []api.GatewayListener{
				{Name: "http", Protocol: "HTTP", Port: 80, NodePort: 30080, Routes: []api.ObjectRef{web}},
				{
					Name: "https", Protocol: "HTTPS", Port: 443, Hostname: "*.shop.example",
					Routes: []api.ObjectRef{web, orders},
					Certificates: []api.GatewayCertificate{{
						ObjectRef: ref("Secret", "infra", "shop-tls"), DNSNames: []string{"*.shop.example"},
						NotBefore: end.Add(-90 * 24 * time.Hour), NotAfter: end,
					}},
				},
			},
		}},
		Routes: []api.GatewayRoute{
			{ObjectRef: web, Hostnames: []string{"www.shop.example"},
				Backends: []api.RouteBackend{{Service: "shop/frontend:http", Ready: 3}}},
			{ObjectRef: orders, Hostnames: []string{"api.shop.example"}, Backends: []api.RouteBackend{
				{Service: "shop/checkout:http", Ready: 2},
				{Service: "shop/checkout-v2:80", Invalid: "Service shop/checkout-v2 does not exist"},
			}},
			{ObjectRef: split, Backends: []api.RouteBackend{{Service: "shop/catalog:http", Ready: 8}}},
		},
		ServiceRoutes: []api.ServiceRoute{{Service: "shop/catalog:http", Route: split}},
	}
	const edge = "Gateway/infra/edge"
	m.send(
		call{from: "//world", to: "east/shop/frontend", service: "shop/frontend", port: 8080, count: 30, path: "/",
			gateway: edge, route: web.String()},
		call{from: "//world", to: "west/shop/frontend", service: "shop/frontend", port: 8080, count: 8, path: "/",
			gateway: edge, route: web.String()},
		call{from: "//world", to: "east/shop/checkout", service: "shop/checkout", port: 8080, count: 6, path: "/",
			gateway: edge, route: orders.String()},
		call{from: "//world", to: "east//ingress", port: 443, count: 6, failing: 6, path: "/", gateway: edge,
			route: orders.String()},
		call{from: "//world", to: "east//ingress", port: 443, count: 2, path: "/none", gateway: edge},
		call{from: "east/shop/frontend", to: "east/shop/catalog", service: "shop/catalog", port: 8080, count: 4,
			failing: 1, path: "/", route: split.String()},
		call{from: "east/shop/checkout", to: "//world", host: "api.bank.example", port: 443, count: 5},
		call{from: "east/shop/checkout", to: "//world", port: 123},
	)
}

func TestGatewaysPage(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.addGateway(-3 * time.Hour)
	base := start(t, m.sources()...)
	page := await(t, base+"/gateways", "Gateway infra/edge", "50% errors")
	wantOrder(t, page, "192.0.2.10", "12% errors", "80/HTTP node port 30080",
		"443/HTTPS expired 3 h ago infra/shop-tls",
		"HTTPRoute shop/orders api.shop.example https 2 ready shop/checkout:http invalid", "does not exist",
		"50% errors 6 × 5xx",
		"HTTPRoute shop/web www.shop.example http, https 3 ready", "0.6 req/s", "No matching route",
		"Routes of Services", "HTTPRoute shop/split any shop/catalog:http", "25% errors")
	if text := textOf(await(t, base+"/gateways?q=WWW.", "shop/web")); strings.Contains(text, "shop/orders") {
		t.Errorf("the search shows another route: %s", text)
	}
	await(t, base+"/gateways?q=none", "No gateway, route or hostname matches")
	await(t, start(t, Source{m.agent("west")})+"/gateways", "No queried cluster has a Gateway")
	await(t, base, "The mesh has 2 problems", "Secret infra/shop-tls of Gateway infra/edge: expired 3 h ago",
		"HTTPRoute shop/orders")
	page = await(t, base+"/flows?route=HTTPRoute/shop/orders", "HTTP 503")
	if rows := strings.Count(page, `class="flow"`); rows != 12 {
		t.Errorf("the route has %d flows, want 12", rows)
	}
}

func TestMapShowsGatewaysAndHosts(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.addGateway(time.Hour)
	base := start(t, m.sources()...)
	page := await(t, base+"/map", "world → edge, 0.9 req/s, 12% errors", "edge → frontend", "edge → checkout",
		"checkout → api.bank.example", "checkout → unnamed hosts")
	if text := textOf(page); strings.Contains(text, "world → frontend") || strings.Contains(text, "ingress") {
		t.Errorf("requests bypass the Gateway: %s", text)
	}
	for selection, want := range map[string]int{"east/infra/edge/Gateway/": 52, "//world//api.bank.example": 5} {
		flows := href(t, await(t, base+"/map?select="+selection, "Show flows"), "button primary")
		if rows := strings.Count(await(t, base+flows, "shop/checkout"), `class="flow"`); rows != want {
			t.Errorf("%s has %d flows, want %d", selection, rows, want)
		}
	}
}

func TestCertificateStates(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	for _, c := range []struct {
		age, left time.Duration
		state     string
		tone      tone
	}{
		{60 * day, 30 * day, "expires in 30 days", good},
		{80 * day, 10 * day, "expires in 10 days", warn},
		{3 * day, 3 * day, "expires in 3 days", good}, // Short-lived, and not yet due.
		{90 * day, -time.Minute, "expired 1 min ago", bad},
		{-5 * time.Hour, 90 * day, "not valid for another 5 h", bad},
	} {
		got := certificateRowOf(api.GatewayCertificate{NotBefore: now.Add(-c.age), NotAfter: now.Add(c.left)}, now)
		if got.State != c.state || got.Tone != c.tone {
			t.Errorf("got %q (%s), want %q (%s)", got.State, got.Tone, c.state, c.tone)
		}
	}
}
