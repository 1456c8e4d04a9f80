package table_test

import (
	"net/netip"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

func TestIsPeersSource(t *testing.T) {
	ip := netip.MustParseAddr
	cidr := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }

	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes,
		identity.Node{Cluster: "east", Name: "a", Address: ip("192.0.2.1"), PodCIDRs: cidr("10.1.0.0/24")},
		identity.Node{
			Cluster: "west", Name: "a", Address: ip("192.0.2.2"), PublicAddress: ip("192.0.2.1"),
			PodCIDRs: cidr("244.0.0.0/23"), RealPodCIDRs: cidr("10.1.0.0/23"),
		},
		identity.Node{
			Cluster: "north", Name: "a", Address: ip("192.0.2.3"), Number: 1,
			Ranges: identity.Aliases{{Real: cidr("10.3.0.0/16")[0], Local: cidr("244.3.0.0/16")[0]}},
		})

	for source, want := range map[string]bool{
		"192.0.2.1": false, "10.1.0.5": false, "127.0.0.1": false, "198.51.100.1": false,
		"192.0.2.2": true, "244.0.0.5": true, "10.1.1.5": true, "192.0.2.3": true, "10.3.0.5": true, "244.3.0.5": true,
	} {
		if got := tables.IsPeersSource(tables.DB.ReadTxn(), "east", ip(source)); got != want {
			t.Errorf("%s is a peer's: %t, want %t", source, got, want)
		}
	}
}
