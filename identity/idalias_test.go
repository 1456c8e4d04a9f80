package identity

import (
	"net/netip"
	"testing"
)

func TestImportedIDsStayDistinct(t *testing.T) {
	a := IDAlias{Real: 1}
	for id, want := range map[ClusterID]ClusterID{0: 0, 1: 200, 200: 1, 7: 7} {
		if got := a.Import(id, 200); got != want {
			t.Errorf("ID %d is imported as %d, want %d", id, got, want)
		}
	}
	if got := (IDAlias{KnownAs: 9}).Import(2, 2); got != 2 {
		t.Errorf("a peer without an alias gets ID %d", got)
	}
}

func TestOnlyAllocatedIdentitiesChangeCluster(t *testing.T) {
	for n, want := range map[Number]Number{Compose(1, 300): Compose(9, 300), World: World, Unknown: Unknown} {
		if got := n.InCluster(9); got != want || n.InCluster(0) != n {
			t.Errorf("%d in cluster 9 is %d, want %d", n, got, want)
		}
	}
}

func TestAddressInClusterMatchesDerivedAddresses(t *testing.T) {
	for _, n := range []Node{
		{PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.255.255.0/24")}},
		{PodCIDRs: []netip.Prefix{netip.MustParsePrefix("fd10:1::/64")}},
		{Number: MaxNodeNumber, Families: []Family{IPv4}},
		{Number: 3, Families: []Family{IPv6}},
	} {
		for _, ids := range [][2]ClusterID{{1, 255}, {255, 1}, {77, 130}} {
			from := n
			to := n
			from.ClusterID = ids[0]
			to.ClusterID = ids[1]
			if got, want := AddressInCluster(from.MeshTunnelAddress(1), ids[1]), to.MeshTunnelAddress(1); got != want {
				t.Errorf("%v: the tunnel address is %s, want %s", ids, got, want)
			}
			if got, want := AddressInCluster(from.PodSide(), ids[1]), to.PodSide(); got != want {
				t.Errorf("%v: the pod-side address is %s, want %s", ids, got, want)
			}
		}
	}
}

func TestPodSideAliases(t *testing.T) {
	row := Tunnel{ClusterID: 3, Number: 5, Families: []Family{IPv4, IPv6}}
	if got := row.PodSideAliases(); got != nil {
		t.Errorf("without an alias ID: %v", got)
	}
	row.IDAlias.Real = 1
	for real, local := range map[string]string{"254.1.0.5": "254.5.0.5", "fdca:5fff:1::1:5": "fdca:5fff:3::1:5"} {
		if got := row.PodSideAliases().Local(netip.MustParseAddr(real)); got.String() != local {
			t.Errorf("%s is %s here, want %s", real, got, local)
		}
	}
}
