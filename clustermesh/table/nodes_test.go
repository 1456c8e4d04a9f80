package table

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"causeway/identity"
)

func TestOverlappingAgreesWithAScan(t *testing.T) {
	tables, err := NewTables()
	if err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(5, 6))
	prefix := func() netip.Prefix {
		a := netip.AddrFrom4([4]byte{10, byte(random.IntN(4)), byte(random.IntN(256))})
		if random.IntN(3) == 0 { // with the same bits as an IPv4 prefix
			a = netip.AddrFrom16([16]byte{10, byte(random.IntN(4)), byte(random.IntN(256))})
		}
		return netip.PrefixFrom(a, 15+random.IntN(18)).Masked()
	}
	txn := tables.DB.WriteTxn(tables.Nodes)
	defer txn.Abort()
	var list identity.NodeList
	for i := range 200 {
		p := prefix()
		names := func(nodes identity.Nodes) (names []string) {
			for n := range nodes.Overlapping(p) {
				names = append(names, n.Name)
			}
			slices.Sort(names)
			return slices.Compact(names)
		}
		if got, want := names(tables.KnownNodes(txn)), names(list); !slices.Equal(got, want) {
			t.Fatalf("%s overlaps the nodes %v, want %v", p, got, want)
		}
		list = append(list, identity.Node{
			Cluster: "east", Name: fmt.Sprint("node", i), PodCIDRs: []netip.Prefix{p, prefix()},
		})
		if _, err := Put(txn, tables.Nodes, list[i], Equal); err != nil {
			t.Fatal(err)
		}
	}
}
