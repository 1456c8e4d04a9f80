package serviceapi

import (
	"net/netip"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
)

func TestBackendsNameTheirPods(t *testing.T) {
	s := &API{}
	service := &api.Service{Name: lb.Name{Namespace: "shop", Name: "cart"}}
	s.Tables = tabletest.New(t)
	for i, pod := range []string{"shop/cart-1", "bank/ledger-1", ""} {
		ip := netip.AddrFrom4([4]byte{10, 2, 0, byte(i + 1)})
		tabletest.Put(t, s.Tables, s.Tables.Addresses,
			identity.Address{Cluster: "west", ClusterID: 2, Prefix: netip.PrefixFrom(ip, 32), Endpoint: pod})
		service.Backends = append(service.Backends,
			api.Backend{Address: ip, Cluster: "west"})
	}
	s.namePods(service)
	for i, want := range []string{"cart-1", "", ""} {
		if got := service.Backends[i].Pod; got != want {
			t.Errorf("backend %d has the pod %q, want %q", i, got, want)
		}
	}
}
