package datapath

import (
	"slices"
	"testing"

	"causeway/identity"
	"causeway/lb"
)

func TestCopiesWeightATarget(t *testing.T) {
	m := newTestMaps(t, smallMaps)
	frontends, targets := newTestBalancer(t, m)
	heavy := testTarget(1, 1, true)
	light := testTarget(1, 2, true)
	expect := func(when string, want [2]int) {
		t.Helper()
		list, err := (&Datapath{Maps: m}).ListFrontends()
		must(t, err)
		var got [2]int
		for _, b := range list[0].Backends {
			got[b.Address.Addr().As4()[3]-1]++
		}
		if got != want {
			t.Fatalf("%s: the targets have %v slots, want %v", when, got, want)
		}
	}
	heavy.Copies = 7
	must(t, targets.Update(t.Context(), heavy))
	must(t, targets.Update(t.Context(), light))
	must(t, frontends.Update(t.Context(), testFrontend(1, 1)))
	expect("at first", [2]int{7, 1})

	_, targets = newTestBalancer(t, m)
	must(t, targets.Prune(t.Context(), slices.Values([]lb.Target{heavy, light}), func(identity.ClusterID) bool {
		return true
	}))
	expect("after a restart", [2]int{7, 1})
	heavy.Copies = 3
	must(t, targets.Update(t.Context(), heavy))
	expect("with a lower weight", [2]int{3, 1})
	must(t, targets.Delete(t.Context(), heavy))
	expect("after a deletion", [2]int{0, 1})
}
