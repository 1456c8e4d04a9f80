package skew06

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/lb"
	"causeway/observe/api"
)

func TestUpgradeNamesThePeersClusterIPsThatItRejects(t *testing.T) {
	service := api.Service{Declared: []lb.Service{
		{Cluster: "east", ClusterIPs: []netip.Addr{netip.MustParseAddr("192.168.9.9")}}, {Cluster: "west"},
	}}
	const shadow = "253.21.0.5"
	for _, ip := range []string{"172.21.0.5", "192.168.9.9", "192.168.50.10", "192.168.50.10", "172.21.7.1", shadow} {
		var f api.Frontend
		f.Cluster = "west"
		f.Address = netip.MustParseAddr(ip)
		service.Frontends = append(service.Frontends, f)
		if ip != shadow {
			service.Declared[1].ClusterIPs = append(service.Declared[1].ClusterIPs, f.Address)
		}
	}
	nodes := make([]api.Node, 2)
	nodes[0].Cluster = "east"
	nodes[0].Subnets = []netip.Prefix{netip.MustParsePrefix("172.21.7.0/24")}
	nodes[1].Cluster = "west"
	nodes[1].Subnets = []netip.Prefix{netip.MustParsePrefix("172.21.0.0/24")}

	got := clusterIPClosures(MeshState{
		Status: &api.Status{Cluster: "east"}, Nodes: nodes, Services: []api.Service{service},
		Addresses: []api.BPFAddress{{Prefix: "172.21.0.0/16", Blackhole: true}, {Prefix: "192.168.0.0/16"}},
	})
	if want := []string{"192.168.50.10, ", "on the nodes in 172.21.7.0/24"}; !slices.EqualFunc(got, want, strings.Contains) {
		t.Errorf("got %q, want %q", got, want)
	}
}
