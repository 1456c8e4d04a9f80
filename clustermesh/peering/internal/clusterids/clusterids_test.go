package clusterids

import (
	"testing"

	"causeway/identity"
)

func TestAgreeIDs(t *testing.T) {
	type ids = []identity.ClusterID
	var full ids
	for id := 2; id <= 255; id++ {
		full = append(full, identity.ClusterID(id))
	}
	for name, tc := range map[string]struct {
		joiner, issuer Space
		want           [2]identity.ClusterID // zeros: no ID is free
	}{
		"free IDs":         {Space{Own: ids{1}}, Space{Own: ids{2}}, [2]identity.ClusterID{1, 2}},
		"the same ID":      {Space{Own: ids{1}}, Space{Own: ids{1}}, [2]identity.ClusterID{128, 129}},
		"a peer's ID":      {Space{Own: ids{1}}, Space{Own: ids{2}, Peers: ids{1}}, [2]identity.ClusterID{128, 2}},
		"an alias's ID":    {Space{Own: ids{9}}, Space{Own: ids{2, 9}}, [2]identity.ClusterID{128, 2}},
		"an earlier alias": {Space{Own: ids{1, 7}}, Space{Own: ids{1, 7, 8}}, [2]identity.ClusterID{128, 8}},
		"free in both": {
			Space{Own: ids{1}, Peers: ids{128}}, Space{Own: ids{1}, Peers: ids{129}},
			[2]identity.ClusterID{130, 131},
		},
		"none is free": {Space{Own: ids{1}}, Space{Own: ids{1}, Peers: full}, [2]identity.ClusterID{}},
	} {
		joiner, issuer, err := Agree(tc.joiner, tc.issuer)
		if got := [2]identity.ClusterID{joiner, issuer}; got != tc.want || (err != nil) != (joiner == 0) {
			t.Errorf("%s: got %v, %v, want %v", name, got, err, tc.want)
		}
	}
}
