package flows

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
)

func TestOnlyTheMeshsNamesAreUnresolved(t *testing.T) {
	n := newNode(t)
	tables := n.cfg.Tables
	name := func(name string) lb.Name { return lb.Name{Namespace: "shop", Name: name} }
	put(n, tables.Services, lb.Service{Cluster: "west", Name: name("shop"), Global: true})
	put(n, tables.Services, lb.Service{Cluster: "east", Name: name("db"), Global: true, Headless: true})
	put(n, tables.Backends, lb.Backend{
		Cluster: "east", Service: name("db"), Hostname: "db-0", Address: netip.MustParseAddr("10.1.1.7"),
	})
	put(n, tables.Services, lb.Service{
		Cluster: "west", Name: lb.DerivedName(name("orders")), Global: true,
		Annotations: map[string]string{lb.AnnotationImport: "orders"},
	})
	n.refresh()
	for query, want := range map[string]string{
		"Shop.shop.svc.cluster.local.":      "east has no such Service",
		"shop.shop.svc.clusterset.local.":   "no cluster exports shop/shop",
		"orders.shop.svc.clusterset.local.": "east has not imported it",
		"orders.shop.svc.cluster.local.":    "use orders.shop.svc.clusterset.local",
		"db-0.db.shop.svc.cluster.local.":   "EndpointSlices",
		"db-1.db.shop.svc.cluster.local.":   "",

		// Search domains produce these.
		"cart.shop.shop.svc.cluster.local.":                   "",
		"example.com.svc.cluster.local.":                      "",
		"orders.shop.svc.clusterset.local.cluster.local.":     "",
		"orders.shop.svc.clusterset.local.svc.cluster.local.": "",
	} {
		if _, got := whyUnresolved(n.names.directory, query); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", query, got, want)
		}
	}
}

func TestRealIPInAnOverlappingCIDR(t *testing.T) {
	n := newNode(t)
	for to, want := range map[string]string{
		"10.1.1.9:80": "the real IP of west/default/shop-abc; use 240.2.1.9", "10.1.1.10:80": "",
	} {
		n.expect(n.record(func(e *datapath.FlowEvent) {
			e.Destination = address(to)
			e.DestinationIdentity = identity.Unknown
			e.Service = netip.AddrPort{}
		}).Destination.Hint, want)
	}
}
