package balance

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/state"
)

// Loads as multiples of east's capacity.
const (
	light    = 0.4
	overload = 3
)

// want checks the local share in percent, and that hardly any request has failed.
func (r *tally) want(t *testing.T, what string, atLeast, atMost float64, p99 time.Duration) {
	t.Helper()
	if r.local() < atLeast || r.local() > atMost || r.failed() > 0.1 || r.p99() > p99 {
		t.Errorf("%s: %v; want %v to %v %% local, and a p99 below %v", what, r, atLeast, atMost, p99)
	}
}

func TestLeastLatencyFollowsLoad(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	for _, rtt := range []time.Duration{10 * time.Millisecond, 80 * time.Millisecond} {
		for _, affinity := range []lb.Affinity{lb.AffinityNone, lb.AffinityLocal} {
			for _, random := range []bool{false, true} {
				t.Run(fmt.Sprintf("%v, affinity %s, random %t", rtt, affinity, random), func(t *testing.T) {
					s := newSimulation(3, 4, rtt, func(o *lb.L7Options) { o.Affinity = affinity })
					near := 2 * simService
					s.random = random
					if random {
						near *= 3
					}
					s.run(light, 20).want(t, "light load", 98, 100, near)
					s.run(overload, 2).want(t, "the start of an overload", 25, 45, time.Second)
					s.run(overload, 5).want(t, "overload", 25, 36, rtt+near)
					shares, reason := s.nodes[0].port().Shares()
					if shares["west"] < 0.4 || !strings.Contains(reason, "east is slower") {
						t.Errorf("under overload it reports %v: %s", shares, reason)
					}
					s.run(light, 5)
					s.run(light, 5).want(t, "recovery", 97, 100, near)
				})
			}
		}
	}
}

func TestLeastLatencyLeavesAnOverloadedZone(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	s := newSimulation(3, 4, 10*time.Millisecond, nil)
	for i := range s.east {
		inZone := target("east", i)
		inZone.Proximity = lb.SameZone
		for _, node := range s.nodes {
			node.Apply([]state.Update{{Target: inZone}})
		}
	}
	s.run(light, 20).want(t, "light load", 99.9, 100, 2*simService)
	s.run(overload, 5).want(t, "overload", 25, 45, time.Second)
	s.run(light, 5)
	s.run(light, 5).want(t, "recovery", 97, 100, 2*simService)
}

func TestCostlyRequestsDoNotMakePodsSlow(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	s := newSimulation(1, 20, 80*time.Millisecond, nil)
	s.random = true
	s.run(light, 10)
	avoided := 0
	for _, e := range s.nodes[0].port().plan.Load().all {
		if e.observed.Penalty(s.now) > 1 {
			avoided++
		}
	}
	if avoided > 3 {
		t.Errorf("%d of 20 equal pods are avoided", avoided)
	}
}

func TestLeastLatencyAvoidsFaults(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	const rtt = 10 * time.Millisecond
	east := func(n int) func(*simulation) []*simPod { return func(s *simulation) []*simPod { return s.east[:n] } }
	west := func(s *simulation) []*simPod { return s.west }
	slow := func(p *simPod) { p.service *= 10 }
	status := func(code int) func(*simPod) { return func(p *simPod) { p.status = code } }
	for _, c := range []struct {
		name          string
		pods          func(*simulation) []*simPod
		fault         func(*simPod)
		local, failed float64 // percent
	}{
		{"a slow pod", east(1), slow, 100, 0},
		{"a slow cluster", east(4), slow, 0, 0},
		{"a pod that fails fast", east(1), status(500), 100, 0.2},
		{"a pod that sheds all load", east(1), status(429), 100, 0.2},
		{"a cluster that fails fast", east(4), status(500), 0, 1},
		{"a cluster that hangs", east(4), func(p *simPod) { p.rtt = time.Hour }, 0, 1},
		{"a peer that fails fast", west, status(500), 100, 0.5},
		{"a peer that finds nothing", west, status(404), 100, 0.5},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newSimulation(3, 4, rtt, nil)
			s.run(light, 2)
			for _, p := range c.pods(s) {
				c.fault(p)
			}
			s.run(light, 3)
			if r := s.run(light, 30); math.Abs(r.local()-c.local) > 2 || r.failed() > c.failed || r.p99() > 2*simService {
				t.Errorf("%v; want %v %% local, and at most %v %% failed", r, c.local, c.failed)
			}
			for _, p := range s.east {
				p.rtt = 0
				p.service = simService
				p.status = 0
			}
			s.run(light, 10)
			if r := s.run(light, 1); r.local() < 95 || slices.Max(s.east[0].free) < s.now-time.Second {
				t.Errorf("after the fault: %v, and the first pod was last busy at %v of %v", r, s.east[0].free, s.now)
			}
		})
	}
}

// Failover diverts most requests while a cluster returns. Those must not count as the
// tests of its avoided pods, or the first pod to recover is overloaded alone.
func TestEveryPodReturnsWithItsCluster(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	s := newSimulation(3, 4, 10*time.Millisecond, nil)
	s.run(light, 2)
	for _, p := range s.east {
		p.rtt = time.Hour
	}
	s.run(light, 33)

	for _, p := range s.east {
		p.rtt = 0
	}
	s.run(light, 10)

	for i, node := range s.nodes {
		for _, e := range node.port().Endpoints() {
			if e.observed.Penalty(s.now) > 1 {
				t.Errorf("node %d still avoids %s", i, e.Address())
			}
		}
	}
}

// An active-passive Service must not move because it is slow.
func TestLeastLatencyKeepsOrderAndWeights(t *testing.T) {
	order := newSimulation(1, 1, time.Millisecond, func(o *lb.L7Options) { o.Failover = []string{"east", "west"} })
	order.east[0].service *= 10
	order.run(light/10, 60).want(t, "failover", 100, 100, time.Second)
	weights := newSimulation(1, 1, 80*time.Millisecond, func(o *lb.L7Options) {
		o.Weights = []lb.ClusterWeight{{Cluster: "east", Weight: 1}, {Cluster: "west", Weight: 3}}
	})
	weights.run(light, 30).want(t, "weights", 22, 28, time.Second)
}

// Each node sends only 2 to 12 requests per second, so it learns late and little.
func TestManyNodesSettle(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	for _, rtt := range []time.Duration{10 * time.Millisecond, 80 * time.Millisecond} {
		s := newSimulation(500, 10, rtt, nil)
		s.random = true
		for _, phase := range []struct{ load, local float64 }{{light, 100}, {overload, 100. / overload}, {light, 100}} {
			if r := s.run(phase.load, 10); r.failed() > 0.1 {
				t.Errorf("RTT %v, on the way to load %v: %v", rtt, phase.load, r)
			}
			var shares []float64
			for range 10 {
				shares = append(shares, s.run(phase.load, 2).local())
			}
			low := slices.Min(shares)
			high := slices.Max(shares)
			t.Logf("RTT %v, load %v: %.1f to %.1f %% local in ten periods of 2 s", rtt, phase.load, low, high)
			if high-low > 5 || math.Abs((low+high)/2-phase.local) > 5 {
				t.Errorf("want the shares within 5 points of each other and of %.0f %%", phase.local)
			}
		}
	}
}
