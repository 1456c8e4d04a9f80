package datapath

import (
	"testing"

	"causeway/identity"
)

func TestBoundaryRemovesInheritedTargets(t *testing.T) {
	m := newTestMaps(t, smallMaps)
	frontends, targets := newTestBalancer(t, m)
	inside := testTarget(1, 1, false)
	outside := testTarget(1, 2, false)
	frontend := testFrontend(1, 1)
	inside.ClusterID = 2
	outside.ClusterID = 12
	must(t, targets.Update(t.Context(), inside))
	must(t, targets.Update(t.Context(), outside))
	must(t, frontends.Update(t.Context(), frontend))

	frontends, targets = newTestBalancer(t, m)
	frontend.Excluded = "12,3"
	must(t, frontends.Update(t.Context(), frontend))
	for cluster, want := range map[identity.ClusterID]bool{2: true, 12: false} {
		if targets.HasInherited(func(id identity.ClusterID) bool { return id == cluster }) != want {
			t.Errorf("cluster %d has a backend: %t", cluster, !want)
		}
	}
}
