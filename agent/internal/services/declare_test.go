package services

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/cilium/statedb"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/observe/api"
)

func startDeriver(t *testing.T, tables *table.Tables, guard lb.Guard) (*Deriver, *table.Refusals) {
	b := New(tables, eastNode, guard, table.NewRefusals())
	tabletest.Run(t, b.Run)
	return b, b.frontends.refusals
}

func TestBalanceFollowsServicesAndBackends(t *testing.T) {
	tables := tabletest.New(t)
	startDeriver(t, tables, nil)
	frontends := func(want string) {
		t.Helper()
		tabletest.Until(t, tables, tables.Frontends, "frontends are "+want, func(txn statedb.ReadTxn) bool {
			return tabletest.Keys(txn, tables.Frontends) == want
		})
	}
	targets := func(want string) {
		t.Helper()
		tabletest.Until(t, tables, tables.Targets, "targets are "+want, func(txn statedb.ReadTxn) bool {
			return tabletest.Keys(txn, tables.Targets) == want
		})
	}
	const east, west = "default/shop|10.1.1.2|80/TCP|8080", "default/shop|10.2.1.2|80/TCP|8080"
	tabletest.Put(t, tables, tables.Backends,
		tabletest.Backend("east", 1, "10.1.1.2"),
		tabletest.Backend("west", 2, "10.2.1.2"))
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("west", 2, "100.64.128.9"))
	frontends("100.64.128.9:80/TCP")
	targets(west)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
	frontends("100.64.128.9:80/TCP 100.64.64.9:80/TCP")
	targets(east + " " + west)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
		s.Global = false
		s.Shared = false
	}))
	frontends("100.64.64.9:80/TCP")
	targets(east)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
	targets(east + " " + west)
	tabletest.Remove(t, tables, tables.Backends, table.BackendKey(tabletest.Backend("west", 2, "10.2.1.2")))
	targets(east)
	tabletest.Remove(t, tables, tables.Services, "east/default/shop")
	frontends("100.64.128.9:80/TCP")
	targets("")
}

func TestTwoServicesWithOneAddress(t *testing.T) {
	tables := tabletest.New(t)
	_, refusals := startDeriver(t, tables, nil)
	other := tabletest.Shop("west", 2, "100.64.64.9", func(s *lb.Service) { s.Name.Name = "other" })
	tabletest.Put(t, tables, tables.Services, other)
	owner := func(want string) {
		t.Helper()
		tabletest.Until(t, tables, tables.Frontends, "the address is "+want+"'s", func(txn statedb.ReadTxn) bool {
			row, _, ok := tables.Frontends.Get(txn, tables.Frontends.ByKey("100.64.64.9:80/TCP"))
			return ok && row.Object.ServicePort.Service.Name == want
		})
	}
	owner("other")
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
	owner("shop") // the local cluster's service wins
	if list := refusals.List(); len(list) != 1 ||
		!strings.Contains(list[0].Reason, "is taken by service default/shop of cluster east") {
		t.Errorf("refusals are %+v, want the remote service's address", list)
	}
	tabletest.Remove(t, tables, tables.Services, "east/default/shop")
	owner("other")
	if list := refusals.List(); len(list) != 0 {
		t.Errorf("refusals are %+v after their cause has gone", list)
	}
}

func TestRemoteServicesMayNotHavePodsAddresses(t *testing.T) {
	tables := tabletest.New(t)
	claims := clustermesh.NewClaims(identity.ClusterInfo{
		Name: "east", ID: 1, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")},
	})
	claimWest(t, claims, "100.64.128.0/18")
	b, refusals := startDeriver(t, tables, Guard("east", tables, claims, eastStore))
	tabletest.Put(t, tables, tables.Services,
		tabletest.Shop("west", 2, "10.1.1.2"),
		tabletest.Shop("west", 2, "100.64.128.9", func(s *lb.Service) { s.Name.Name = "fine" }))
	tabletest.Until(t, tables, tables.Frontends, "the good one is there alone", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Frontends) == "100.64.128.9:80/TCP"
	})
	if list := refusals.List(); len(list) != 1 ||
		!strings.Contains(list[0].Reason, "pod CIDR 10.1.0.0/16 of cluster east") {
		t.Errorf("refusals are %+v", list)
	}

	// A pod CIDR is protected even if its cluster announces it later.
	claims.Release("west")
	if err := claims.Claim(identity.ClusterInfo{
		Name: "north", ID: 3, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.128.0/24")},
	}); err != nil {
		t.Fatal(err)
	}
	b.RecheckAddresses()
	tabletest.Until(t, tables, tables.Frontends, "none is left", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Frontends) == ""
	})
	if list := fmt.Sprint(refusals.List()); !strings.Contains(list, "pod CIDR 100.64.128.0/24 of cluster north") {
		t.Errorf("refusals are %s", list)
	}
}

func claimWest(t *testing.T, claims *clustermesh.Claims, services string) {
	t.Helper()
	west := identity.ClusterInfo{Name: "west", ID: 2, ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix(services)}}
	if err := claims.Claim(west); err != nil {
		t.Fatal(err)
	}
}

// shopManifest returns the YAML of a Service.
func shopManifest(extra string) []byte {
	return []byte("apiVersion: v1\nkind: Service\nmetadata: {name: shop, annotations: {service.cilium.io/global: \"true\"}}\n" +
		"spec: {selector: {app: shop}, ports: [{port: 80, targetPort: 8080}]" + extra + "}\n")
}

func newServices(t *testing.T, store kvstore.Store) *Declarer {
	before := programTimeout
	programTimeout = 0 // there is no kernel to wait for
	t.Cleanup(func() { programTimeout = before })
	return &Declarer{
		Tables: tabletest.New(t), Store: store, Guard: func(string, netip.Addr) string { return "" },
		Refusals: table.NewRefusals(),
		Cluster: identity.ClusterInfo{
			Name: "east", ID: 1, ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.64.0/29")},
		},
	}
}

func TestApplyAllocatesHonoursAndKeepsAddresses(t *testing.T) {
	store := fake.NewMemory()
	s := newServices(t, store)
	apply := func(extra, action, ip string) {
		t.Helper()
		results, err := s.Apply(t.Context(), shopManifest(extra))
		if err != nil {
			t.Fatal(err)
		}
		if len(results) != 1 || results[0].Action != action || (ip != "" && results[0].ClusterIPs[0] != ip) {
			t.Fatalf("apply says %+v, want %s at %s", results, action, ip)
		}
	}
	apply("", "created", "")
	first, err := s.Store.Get(context.Background(), lb.ServiceKey("east", lb.Name{Namespace: "default", Name: "shop"}))
	if err != nil {
		t.Fatal(err)
	}
	apply("", "unchanged", "")
	apply(", clusterIP: 192.0.2.7", "configured", "192.0.2.7")
	apply("", "unchanged", "192.0.2.7")
	if strings.Contains(string(first.Value), "192.0.2.7") {
		t.Error("the first address was not allocated")
	}
	if reserved, _ := s.Store.List(context.Background(), reservationPrefix("east")); len(reserved) != 1 {
		t.Errorf("reserved are %v, want the service's one address", reserved)
	}

	stranger := strings.Replace(string(shopManifest(", clusterIP: 192.0.2.7")), "name: shop", "name: other", 1)
	if _, err := s.Apply(t.Context(), []byte(stranger)); err == nil ||
		!strings.Contains(err.Error(), "is used by service default/shop") {
		t.Errorf("another service's address was given away: %v", err)
	}
	if err := s.Delete(context.Background(), lb.Name{Namespace: "default", Name: "shop"}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Apply(t.Context(), []byte(stranger)); err != nil {
		t.Errorf("the address of a deleted service is not free: %v", err)
	}
}

func TestRefusedManifestsChangeNothing(t *testing.T) {
	store := fake.NewMemory()
	s := newServices(t, store)
	bad := append(shopManifest(""), []byte("---\napiVersion: v1\nkind: Service\nmetadata: {name: b, annotations: {service.cilium.io/global: \"true\", service.cilium.io/affinity: nearby}}\nspec: {selector: {app: b}, ports: [{port: 80}]}\n")...)
	if _, err := s.Apply(context.Background(), bad); err == nil || !strings.Contains(err.Error(), "nearby") {
		t.Errorf("an unknown affinity was not refused by its value: %v", err)
	}
	if list := s.Refusals.List(); len(list) != 1 || !strings.Contains(list[0].Reason, "nearby") {
		t.Errorf("status does not show the refusal: %+v", list)
	}
	if entries, err := store.List(context.Background(), kvstore.Prefix); err != nil || len(entries) != 0 {
		t.Errorf("the store holds %d entries (%v) after a refusal, want none", len(entries), err)
	}
}

func TestServicesOfKubernetesAreDeclaredThereAlone(t *testing.T) {
	store := fake.NewMemory()
	s := newServices(t, store)
	s.Kubernetes = true
	_, applied := s.Apply(t.Context(), shopManifest(""))
	for what, err := range map[string]error{
		"apply": applied, "delete": s.Delete(t.Context(), lb.Name{Namespace: "default", Name: "shop"}),
	} {
		if err == nil || api.StatusOf(err) != http.StatusConflict || !strings.Contains(err.Error(), "kubectl") {
			t.Errorf("%s: %v", what, err)
		}
	}
	if n := stored(t, store); n != 0 || len(s.Refusals.List()) > 0 {
		t.Errorf("%d entries, refusals %v", n, s.Refusals.List())
	}
}
