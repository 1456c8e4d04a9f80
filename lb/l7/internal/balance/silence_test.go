package balance

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/lb"
)

func (b *bench) silence(places ...Place) {
	verdicts := map[Place]*Silence{}
	for _, place := range places {
		verdicts[place] = &Silence{Everyone: true}
	}
	b.SetSilences(verdicts)
}

func TestSilenceKeepsTheRulesForClusters(t *testing.T) {
	order := func(o *lb.L7Options) { o.Failover = []string{"west", "north", "east"} }
	west := Place{Cluster: "west"}
	westNode := Place{Cluster: "west", Node: "node1"}
	for name, tc := range map[string]struct {
		change func(*lb.L7Options)
		silent []Place
		want   string
	}{
		"cluster":                {nil, []Place{west}, "east north"},
		"next in the order":      {order, []Place{west}, "north"},
		"last in the order":      {order, []Place{west, {Cluster: "north"}}, "east"},
		"one node stays at home": {order, []Place{westNode}, "west"},
		"every node":             {order, []Place{westNode, {Cluster: "west", Node: "node2"}}, "north"},
		"strict":                 {func(o *lb.L7Options) { order(o); o.StrictFailover = true }, []Place{west}, "west"},
		"order without ejection": {func(o *lb.L7Options) { order(o); o.OutlierFailures = 0 }, []Place{west}, "west"},
		"weights": {func(o *lb.L7Options) {
			o.Weights = []lb.ClusterWeight{{Cluster: "east"}, {Cluster: "north", Weight: 1}, {Cluster: "west", Weight: 9}}
		}, []Place{west}, "north"},
		"weights of 0": {func(o *lb.L7Options) {
			o.Weights = []lb.ClusterWeight{{Cluster: "east"}, {Cluster: "west", Weight: 1}}
		}, []Place{west}, "west"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(tc.change).fill(2, "east", "west", "north")
			b.silence(tc.silent...)
			by, _ := b.picks(t, 300)
			if got := strings.Join(slices.Sorted(maps.Keys(by)), " "); got != tc.want {
				t.Errorf("requests go to %s, want %s", got, tc.want)
			}
		})
	}
}

func TestSilentNodeWithEveryAlgorithm(t *testing.T) {
	for _, algorithm := range []lb.L7Algorithm{lb.RoundRobin, lb.Random, lb.LeastRequest, lb.Hashed, lb.LeastLatency} {
		b := newBench(func(o *lb.L7Options) { o.Algorithm = algorithm }).fill(3, "west")
		b.silence(Place{Cluster: "west", Node: "node1"})
		for hash := range uint64(300) {
			e, err := b.port().Pick(&Query{Hash: hash, Hashed: true})
			if err != nil || e.Target().Node == "node1" || e.IsLastResort() {
				t.Fatalf("%s: got %v, %v", algorithm, e.Target(), err)
			}
		}
	}
}

func TestSilentEndpointIsTheLastResort(t *testing.T) {
	b := newBench(nil).fill(2, "west")
	b.silence(Place{Cluster: "west", Node: "node1"})
	silent := b.port().Endpoints()[0]
	other := b.port().Endpoints()[1]

	for name, q := range map[string]Query{"session": {Only: silent}, "retry": {Tried: []*Endpoint{other}}} {
		silent.lastResortUntil.Store(0)
		if e, err := b.port().Pick(&q); e != silent || err != nil || !silent.IsLastResort() {
			t.Errorf("%s: got %v, %v", name, e, err)
		}
	}
}

// West only stalls, so it still serves the requests that wait for it.
func TestSilenceSendsNothingToAFailingCluster(t *testing.T) {
	for name, setting := range map[string]func(*lb.L7Options){"order": eastFirst, "weights": halves} {
		w := newWorld(1, 1, map[string]int{"east": 4, "west": 1}, setting)
		w.add(caller{ip: 1, rate: 30})
		w.run(5 * time.Second)
		w.set(fails500, "east")
		w.run(10 * time.Second)

		w.nodes[0].SetSilences(map[Place]*Silence{{Cluster: "west"}: {Everyone: true}})
		if during := w.run(5 * time.Second); during.percentIn("east") > 2 {
			t.Errorf("%s: %v", name, during)
		}
	}
}
