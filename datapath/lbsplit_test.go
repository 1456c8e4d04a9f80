package datapath

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"causeway/lb"
)

func targetIn(cluster uint8, n int) lb.Target {
	t := testTarget(1, int(cluster)<<12|n, cluster == 1)
	t.ClusterID = cluster
	return t
}

func splitFrontend(clusters ...lb.SplitCluster) lb.Frontend {
	f := testFrontend(1, 1)
	if len(clusters) > 0 {
		f.Split = &lb.Split{Clusters: clusters}
	}
	return f
}

// compareSplit checks that the maps hold the frontend's list, each listed cluster's
// active backends, and nothing else.
func compareSplit(m *Maps, f *lb.Frontend, targets map[lb.TargetKey]lb.Target) error {
	var want, got []string
	if f != nil && f.Split != nil {
		for i, c := range f.Split.Clusters {
			n := 0
			for _, t := range targets {
				if t.ClusterID == c.ID && !t.Quarantined {
					want = append(want, fmt.Sprint("backend ", c.ID, t.Address), fmt.Sprint("slot ", c.ID, n))
					n++
				}
			}
			want = append(want, fmt.Sprint("position ", i, c.ID, c.Weight, n))
		}
	}
	var err error
	for key, c := range m.splits.all(&err) {
		got = append(got, fmt.Sprint("position ", key.Index, c.Owner, c.Weight, c.Backends))
	}
	for key, id := range m.clusterSlots.all(&err) {
		be, _, _ := m.backends.get(id)
		got = append(got, fmt.Sprint("backend ", key.Group, be.Address.addr()),
			fmt.Sprint("slot ", key.Group, key.Index))
	}
	slices.Sort(want)
	slices.Sort(got)
	if err == nil && !slices.Equal(got, want) {
		err = fmt.Errorf("the maps hold %q, want %q", got, want)
	}
	return err
}

func TestSplitsFollowAnyHistory(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	m := newTestMaps(t, smallMaps)
	frontends, targets := newTestBalancer(t, m)
	var frontend *lb.Frontend
	all := map[lb.TargetKey]lb.Target{}
	for step := range 1500 {
		x := targetIn(uint8(1+random.IntN(3)), random.IntN(4))
		switch what := random.IntN(20); {
		case what < 10:
			x.Quarantined = random.IntN(3) == 0
			if !x.Local && random.IntN(8) == 0 {
				x.ClusterID = 4 // The address has a new owner.
			}
			all[x.TargetKey] = x
			must(t, targets.Update(t.Context(), x))
		case what < 15:
			delete(all, x.TargetKey)
			must(t, targets.Delete(t.Context(), x))
		case what < 18:
			var clusters []lb.SplitCluster
			weighted := uint32(random.IntN(2))
			for _, i := range random.Perm(4)[:random.IntN(5)] {
				clusters = append(clusters, lb.SplitCluster{
					ID: uint8(i + 1), Weight: weighted * uint32(1+random.IntN(3)),
				})
			}
			frontend = new(splitFrontend(clusters...))
			must(t, frontends.Update(t.Context(), *frontend))
		case what == 18:
			frontend = nil
			must(t, frontends.Delete(t.Context(), splitFrontend()))
		default:
			before := writesOf(m)
			frontends, targets = newTestBalancer(t, m)
			for _, x := range all {
				must(t, targets.Update(t.Context(), x))
			}
			if n := writesOf(m) - before; n != 0 {
				t.Fatalf("step %d: a restart took %d writes", step, n)
			}
		}
		if err := compareSplit(m, frontend, all); err != nil {
			t.Fatalf("step %d: %v", step, err)
		}
	}
}

func TestChangeInASplitCostsTheSameInEveryService(t *testing.T) {
	var first []uint64
	for _, size := range []struct{ clusters, backends int }{{2, 5}, {2, 2000}, {15, 100}} {
		m := newTestMaps(t, nil)
		frontends, targets := newTestBalancer(t, m)
		var clusters []lb.SplitCluster
		for id := range uint8(size.clusters) {
			clusters = append(clusters, lb.SplitCluster{ID: id + 1, Weight: 10})
			for i := range size.backends {
				must(t, targets.Update(t.Context(), targetIn(id+1, i)))
			}
		}
		must(t, frontends.Update(t.Context(), splitFrontend(clusters...)))
		var costs []uint64
		cost := func(change func(context.Context, lb.Target) error, x lb.Target) {
			before := writesOf(m)
			must(t, change(t.Context(), x))
			costs = append(costs, writesOf(m)-before)
		}
		// The order of a new service's slots is random, so these are added later.
		for i := range 3 {
			cost(targets.Update, targetIn(2, 4000+i))
		}
		cost(targets.Delete, targetIn(2, 4000))
		cost(targets.Update, quarantined(targetIn(2, 4002)))
		cost(targets.Update, targetIn(2, 4002))
		clusters[1].Weight = 90
		cost(func(ctx context.Context, _ lb.Target) error { return frontends.Update(ctx, splitFrontend(clusters...)) },
			lb.Target{})
		if first == nil {
			first = costs
		}
		if !slices.Equal(costs, first) || slices.Max(costs) > 7 {
			t.Errorf("with %+v the changes take %v writes, and %v in the smallest service", size, costs, first)
		}
	}
}

func TestFullSplitMapIsReportedAndBlocksNothing(t *testing.T) {
	sizes := maps.Clone(smallMaps)
	sizes["cluster_slots"] = 2
	m := newTestMaps(t, sizes)
	frontends, targets := newTestBalancer(t, m)
	f := splitFrontend(lb.SplitCluster{ID: 2})
	must(t, frontends.Update(t.Context(), f))
	a := targetIn(2, 1)
	b := targetIn(2, 2)
	c := targetIn(2, 3)
	must(t, targets.Update(t.Context(), a))
	must(t, targets.Update(t.Context(), b))
	if err := targets.Update(t.Context(), c); err == nil ||
		!strings.Contains(err.Error(), "cluster_slots: it is full") {
		t.Errorf("the third backend: %v", err)
	}
	_, targets = newTestBalancer(t, m)
	must(t, targets.Delete(t.Context(), a))
	must(t, targets.Update(t.Context(), c))
	must(t, compareSplit(m, &f, byKey([]lb.Target{b, c})))
}

// An agent may die after it has rewritten a frontend without a split or Maglev.
func TestUnusedSplitsAndTablesAreDeleted(t *testing.T) {
	m := newTestMaps(t, smallMaps)
	frontends, targets := newTestBalancer(t, m)
	f := splitFrontend(lb.SplitCluster{ID: 2})
	f.Outside = true
	f.Maglev = true
	must(t, targets.Update(t.Context(), targetIn(2, 1)))
	must(t, targets.Update(t.Context(), targetIn(2, 2)))
	must(t, frontends.Update(t.Context(), f))
	for key, value := range frontends.b.frontends {
		value.Flags = 0
		value.Algorithm = 0
		must(t, m.outsideFrontends.put(key.bpfFrontendKey, value))
	}
	newTestBalancer(t, m)
	must(t, compareSplit(m, nil, nil))
	if n := maglevPagesIn(t, m); n != 0 {
		t.Errorf("%d pages of a Maglev table remain", n)
	}
}

func maglevPagesIn(t *testing.T, m *Maps) (n int) {
	var err error
	for range m.maglev.all(&err) {
		n++
	}
	must(t, err)
	return n
}

func TestMaglevTablesAreSharedAndBounded(t *testing.T) {
	sizes := maps.Clone(smallMaps)
	sizes["maglev"] = uint32(maglevPages + 5)
	m := newTestMaps(t, sizes)
	frontends, targets := newTestBalancer(t, m)
	for service, backends := range map[int]int{1: 2, 2: 2, 3: 1} {
		for n := range backends {
			must(t, targets.Update(t.Context(), testTarget(service, n+1, true)))
		}
	}
	hashed := func(address, service int) lb.Frontend {
		f := testFrontend(address, service)
		f.Outside = true
		f.Maglev = true
		return f
	}
	expect := func(when string, tables int) {
		t.Helper()
		if n := maglevPagesIn(t, m); n != tables*maglevPages {
			t.Errorf("%s: %d pages, want %d tables", when, n, tables)
		}
	}
	must(t, frontends.Update(t.Context(), hashed(1, 1)))
	must(t, frontends.Update(t.Context(), hashed(2, 1)))
	expect("two frontends of one port", 1)
	must(t, frontends.Update(t.Context(), hashed(4, 3)))
	if got := frontends.MaglevShortage(); got != nil {
		t.Errorf("a port with one backend needs no table: %q", got)
	}

	must(t, frontends.Update(t.Context(), hashed(3, 2)))
	if got := frontends.MaglevShortage().Messages(); len(got) != 1 || !strings.Contains(got[0], "so 1 more Service port") {
		t.Errorf("a second table: %q", got)
	}
	if frontends.LacksMaglev(testPort(1)) || !frontends.LacksMaglev(testPort(2)) {
		t.Error("the wrong port is said to lack its table")
	}
	if !frontends.LeadsTo(hashed(3, 2).FrontendKey, testPort(2)) {
		t.Error("the frontend whose table does not fit is missing")
	}
	expect("with a full map", 1)
	must(t, frontends.Delete(t.Context(), hashed(1, 1)))
	expect("with one frontend left", 1)
	random := hashed(2, 1)
	random.Maglev = false
	must(t, frontends.Update(t.Context(), random))
	expect("without the annotation", 0)
	must(t, frontends.Update(t.Context(), hashed(3, 2)))
	expect("after a retry", 1)
	if got := frontends.MaglevShortage(); got != nil {
		t.Errorf("after a retry: %q", got)
	}
}
