package services

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/l4"
	"causeway/lb"
)

func TestLocalRedirectsFollowTheirService(t *testing.T) {
	tables := tabletest.New(t)
	b, refusals := startDeriver(t, tables, nil)
	shop := tabletest.Shop("east", 1, "100.64.64.9")
	port := []lb.BackendPort{{Protocol: l4.TCP, Port: 80}}
	r := lb.LocalRedirect{
		Policy: lb.Name{Namespace: "default", Name: "cache"}, Service: "shop", BackendPorts: port,
		Backends: []netip.Addr{netip.MustParseAddr("10.1.1.5")},
	}
	expect := func(when string, rows int, rejection string) {
		t.Helper()
		waitDerived(t, b)
		txn := tables.DB.ReadTxn()
		rejected := ""
		for _, one := range refusals.List() {
			rejected += one.Reason
		}
		frontends := tables.FrontendsOf(txn, r.RowName())
		targets := tables.TargetsOf(txn, r.RowName())
		if len(frontends) != rows || len(targets) != rows || !strings.Contains(rejected, rejection) ||
			(rejected == "") != (rejection == "") {
			t.Fatalf("%s: %d frontends, %d targets, rejected with %q", when, len(frontends), len(targets), rejected)
		}
	}
	b.SetLocalRedirects([]lb.LocalRedirect{r})
	expect("before the Service", 0, "there is no Service shop")
	tabletest.Put(t, tables, tables.Services, shop)
	expect("with the Service", 1, "")
	if len(tables.FrontendsOf(tables.DB.ReadTxn(), shop.Name)) != 1 {
		t.Error("the Service has lost its frontend, which serves while the redirect has no backends")
	}
	r.Service = ""
	r.Address = shop.ClusterIPs[0]
	r.Ports = port
	b.SetLocalRedirects([]lb.LocalRedirect{r})
	expect("by the Service's address", 0, "belongs to Service default/shop")
	b.SetLocalRedirects(nil)
	expect("after its deletion", 0, "")
}

// External frontends and the cluster IP lead to the shadow, which alone is local.
func TestShadows(t *testing.T) {
	at := func(address string) lb.FrontendKey {
		a := netip.MustParseAddrPort(address)
		return lb.FrontendKey{Address: a.Addr(), Port: a.Port(), Protocol: l4.TCP}
	}
	shadow := netip.MustParseAddrPort("253.64.64.9:80")
	all := withShadows([]lb.Frontend{
		{FrontendKey: at("100.64.64.9:80"), L7: true},
		{FrontendKey: at("192.0.2.1:30080"), L7Target: netip.MustParseAddrPort("100.64.64.9:80")},
	})
	if len(all) != 3 || all[0] != (lb.Frontend{FrontendKey: at(shadow.String()), L7: true}) ||
		all[1].L7 || all[1].L7Target != shadow || all[2].L7Target != shadow {
		t.Errorf("got %+v", all)
	}
}
