package balance

import (
	"net/netip"
	"slices"
	"testing"

	"causeway/lb"
	"causeway/lb/l7/state"
)

// Two clusters know their peers by different IDs, and the peers' pods have the same IP.
func TestHashIgnoresAliasIDs(t *testing.T) {
	picks := func(ids map[string]uint8) (clusters []string) {
		b := newBench(func(o *lb.L7Options) {
			o.Algorithm = lb.Hashed
			o.HashHeader = "x-user"
		})
		for cluster, id := range ids {
			x := target(cluster, 1)
			x.ClusterID = id
			x.Real = netip.MustParseAddr("10.244.0.9")
			b.Apply([]state.Update{{Target: x}})
		}
		b.fill(0)
		for hash := range uint64(100) {
			e, err := b.port().Pick(&Query{Hash: hash, Hashed: true})
			if err != nil {
				t.Fatal(err)
			}
			clusters = append(clusters, e.Target().Cluster)
		}
		return clusters
	}
	here := picks(map[string]uint8{"west": 2, "north": 170})
	there := picks(map[string]uint8{"west": 200, "north": 2})
	if !slices.Equal(here, there) {
		t.Errorf("the same keys go to\n%v\nand to\n%v", here, there)
	}
}
