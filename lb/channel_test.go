package lb_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/lb"
)

var node1 = identity.Node{Cluster: "east", ClusterID: 1, Name: "node1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.1.0/24")}}

func eastChannel() lb.Channel {
	return lb.Channel{Channel: identity.Channel{Cluster: "east", ID: 1, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}}}
}

func checkRejection(t *testing.T, name string, err error, want string) {
	t.Helper()
	got := ""
	if err != nil {
		got = err.Error()
	}
	if got != want {
		t.Errorf("%s: got %q, want %q", name, got, want)
	}
}

func TestChannelChecksServicesAndSlices(t *testing.T) {
	c := eastChannel()
	westNode := identity.Node{Cluster: "west", ClusterID: 2, Name: "node1"}
	service := lb.Service{Cluster: "east", ClusterID: 1, Name: lb.Name{Namespace: "web", Name: "shop"}}
	slice := lb.Slice{Cluster: "east", ClusterID: 1, Service: service.Name, Slice: "node1", Node: "node1",
		Backends: []lb.SliceBackend{
			{Address: netip.MustParseAddr("10.1.1.5")}, {Address: netip.MustParseAddr("10.1.1.6")},
		}}
	westSlice := slice
	far := slice
	west := service
	westSlice.Cluster = "west"
	west.ClusterID = 2
	far.Backends = append(slices.Clone(slice.Backends), lb.SliceBackend{Address: netip.MustParseAddr("10.2.1.5")})

	checkRejection(t, "service", c.CheckService(service), "")
	checkRejection(t, "service of another", c.CheckService(west),
		"service entry web/shop: cluster east has ID 1 here, not 2")
	checkRejection(t, "slice", c.CheckSlice(slice, node1), "")
	checkRejection(t, "slice of another", c.CheckSlice(westSlice, westNode),
		"slice entry web/shop/node1: it belongs to cluster west, but came from cluster east")
	checkRejection(t, "slice of an unknown node",
		c.CheckSlice(slice, identity.Node{}), "slice entry web/shop/node1: its node east/node1 is not known")
	checkRejection(t, "slice with another's backend", c.CheckSlice(far, node1),
		"slice entry web/shop/node1: address 10.2.1.5 is outside of node east/node1's pod CIDRs [10.1.1.0/24]")
}

// A cluster-owned slice may point only to the cluster's pods, each on the node
// that it names.
func TestCheckClustersSlice(t *testing.T) {
	c := eastChannel()
	c.Nodes = identity.NodeList{node1}
	for _, test := range []struct{ name, address, node, want string }{
		{"its node's", "10.1.1.5", "node1", ""},
		{"no node's that is named", "10.1.9.5", "", ""},
		{"a node's that is not known", "10.1.9.5", "node9", ""}, // the caller must omit it
		{"another node's", "10.1.2.5", "node1", "address 10.1.2.5 is outside of node east/node1's pod CIDRs [10.1.1.0/24]"},
		{"another cluster's", "10.2.1.5", "", "address 10.2.1.5 is outside of cluster east's pod CIDRs [10.1.0.0/16]: only its pods can be backends for other clusters"},
		{"another cluster's, on its node", "10.2.1.5", "node1", "outside of cluster east's pod CIDRs"},
		{"the node's own", "172.29.1.11", "node1", "outside of cluster east's pod CIDRs"},
		{"the world's", "203.0.113.9", "", "outside of cluster east's pod CIDRs"},
	} {
		a := netip.MustParseAddr(test.address)
		s := lb.Slice{
			Cluster: "east", ClusterID: 1, Service: lb.Name{Namespace: "web", Name: "shop"}, Slice: "_shop-a",
			Backends: []lb.SliceBackend{{Address: a, Node: test.node}},
		}
		want := test.want
		if want != "" && want[0] != 'o' {
			want = "slice entry web/shop/_shop-a: " + want
		}
		err := c.CheckSlice(s, identity.Node{})
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, want %q", test.name, err, want)
		}
		row := lb.Backend{Cluster: "east", Address: a, Node: test.node, Slice: "shop-a"}
		if own := c.CheckBackend(row); (own == nil) != (err == nil) {
			t.Errorf("%s: others say %v, and its own cluster %v", test.name, err, own)
		}
	}
}

func TestVersionOf(t *testing.T) {
	want := identity.Version{Incarnation: 7, Sequence: 8}
	address := identity.Address{Prefix: netip.MustParsePrefix("10.1.1.5/32"), Cluster: "east", Node: "node1", Version: want}
	slice := lb.Slice{Cluster: "east", ClusterID: 1, Incarnation: 7, Sequence: 8}
	ofNode := slice
	ofNode.Node = "node1"
	for name, value := range map[string][]byte{
		"address": identity.EncodeAddress(address), "slice": lb.EncodeSlice(ofNode), "cluster's slice": lb.EncodeSlice(slice),
	} {
		if v, ok := identity.VersionOf(value); !ok || v != want {
			t.Errorf("%s: %v, %v", name, v, ok)
		}
		if _, ok := identity.VersionOf(value[:len(value)-3]); ok {
			t.Errorf("%s: a part of it has a version", name)
		}
	}
}

func TestKeysOfServicesAndSlices(t *testing.T) {
	for got, want := range map[string]string{
		lb.ServiceKey("east", lb.Name{Namespace: "web", Name: "a"}):   "causeway/v1/services/east/web/a",
		lb.SliceKey("east", lb.Name{Namespace: "w", Name: "a"}, "n1"): "causeway/v1/slices/east/w/a/n1",
	} {
		if got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
