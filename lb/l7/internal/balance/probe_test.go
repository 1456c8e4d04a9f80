package balance

import (
	"slices"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
)

// blamesNobody reports whether the Service looks healthy to an operator.
func (w *world) blamesNobody() bool {
	failing := func(e *Endpoint) bool { return e.Health().Failing }
	return len(w.nodes[0].Failovers().Messages()) == 0 && !slices.ContainsFunc(w.port().Endpoints(), failing)
}

func TestFreshProxyLeavesAHang(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	const s = time.Second
	for name, setting := range map[string]func(*lb.L7Options){"order": eastFirst, "weights": halves} {
		for i, path := range namedPaths {
			for j, c := range []caller{
				{rate: 15, timeout: 5 * s},
				{rate: 8, timeout: 10 * s, names: 5},
				{rate: 8, timeout: 30 * s, names: 300},
				{rate: 15, timeout: 5 * s, grpc: true, names: 3},
				{rate: 15, timeout: 8 * s, work: 4 * s},
			} {
				w := newWorld(50, 1, evenClusters, with(algorithms[(i+j)%len(algorithms)], setting))
				w.set(hangs, "east")
				c.ip = 1
				c.path = path
				w.add(c)

				w.run(c.timeout + 5*c.work + 6*s)
				if during := w.run(time.Minute); during.percentFailed() > 1 || !slices.Contains(w.port().FailingClusters(), "east") {
					t.Errorf("%s, %+v: %v, and %q fail", name, c, during, w.port().FailingClusters())
				}

				w.set(works, "east")
				w.run(45 * s)
				if after := w.run(10 * s); after.percentFailed() > 0 || w.port().Base().results.Steering() {
					t.Errorf("%s, %+v: after the repair: %v", name, c, after)
				}
			}
		}
	}
}

func TestHangWithLittleEvidence(t *testing.T) {
	const s, soon, late = time.Second, 15 * time.Second, 135 * time.Second
	answers := func(n int, path string) func(*world) {
		return func(w *world) {
			for range n {
				w.answerOnce(path)
			}
		}
	}

	for name, c := range map[string]struct {
		before func(*world)
		caller caller
		within time.Duration
	}{
		"after a few answers":       {before: answers(4, "/orders"), within: soon},
		"after one answer":          {before: answers(1, "/orders"), within: late},
		"after another path's":      {before: answers(1, "/v1/ready"), within: late},
		"gRPC without a deadline":   {caller: caller{grpc: true, noDeadline: true}, within: late},
		"beside a path that works":  {before: func(w *world) { w.add(caller{ip: 1, path: "/v1/ready", rate: 0.5}) }, within: late},
		"in the next cluster too":   {before: func(w *world) { w.set(hangs, "west") }, within: 2 * soon},
		"beside polls without news": {before: func(w *world) { w.add(caller{ip: 1, path: "/events", rate: 10, polls: true, timeout: 5 * s}) }, within: 2 * soon},
	} {
		w := newWorld(51, 1, map[string]int{"east": 2, "west": 2, "north": 1}, eastFirst)
		if c.before != nil {
			c.before(w)
		}
		w.setSome(hangs, 1, "/orders", "east")
		c.caller.ip = 1
		c.caller.path = "/orders"
		c.caller.rate = 15
		c.caller.timeout = 5 * s
		orders := w.add(c.caller)

		w.run(c.within)
		if during := w.run(time.Minute).of(orders); during.percentFailed() > 1 {
			t.Errorf("%s: %v", name, during)
		}
	}
}

func TestQuietWatchesCostOneProbe(t *testing.T) {
	for _, c := range []caller{{path: "/events"}, {path: "/events/%s"}, {grpc: true}, {grpc: true, noDeadline: true}} {
		w := newWorld(52, 1, evenClusters, eastFirst)
		c.ip = 1
		c.rate = 3
		c.polls = true
		c.timeout = 6 * time.Second
		w.add(c)

		all := w.run(30 * time.Minute)
		if len(all.in("west")) != 1 || len(all.blamed()) > 0 || !w.blamesNobody() {
			t.Errorf("%+v: %d in west and %d blamed of %v", c, len(all.in("west")), len(all.blamed()), all)
		}
	}
}

func TestProbesRespectTheSettings(t *testing.T) {
	for name, setting := range map[string]func(*lb.L7Options){
		"strict":    func(o *lb.L7Options) { eastFirst(o); o.StrictFailover = true },
		"no weight": func(o *lb.L7Options) { halves(o); o.Weights[1].Weight = 0 },
		"off":       func(o *lb.L7Options) { eastFirst(o); o.OutlierFailures = 0 },
	} {
		w := newWorld(53, 1, evenClusters, setting)
		w.set(hangs, "east")
		w.add(caller{ip: 1, rate: 5, timeout: 5 * time.Second})
		if all := w.run(5 * time.Minute); all.percentIn("east") < 100 {
			t.Errorf("%s: %v", name, all)
		}
	}
}

func TestPollThatHasCaughtUpIsForgiven(t *testing.T) {
	for _, path := range []string{"/events", "/events/%s"} {
		for others, within := range map[float64]time.Duration{0: 13 * time.Minute, 0.5: 4 * time.Minute} {
			w := newWorld(54, 1, evenClusters, eastFirst)
			if others > 0 {
				w.add(caller{ip: 1, path: "/v1/status/ready", rate: others})
			}
			c := w.add(caller{ip: 1, path: path, rate: 5, polls: true, events: 1, timeout: 6 * time.Second})
			w.run(10 * time.Second)

			c.events = 0
			w.run(within)
			if all := w.run(5 * time.Minute); len(all.blamed()) > 0 || all.percentIn("east") < 100 || !w.blamesNobody() {
				t.Errorf("%s, %v others per second: %d blamed of %v, with %q", path, others, len(all.blamed()), all, w.nodes[0].Failovers())
			}
		}
	}
}

func TestHangOfAllClustersStaysReported(t *testing.T) {
	for only, healthy := range map[string]time.Duration{"": 3 * time.Minute, "/orders": 30 * time.Minute} {
		w := newWorld(55, 1, evenClusters, eastFirst)
		w.add(caller{ip: 1, path: "/v1/status/ready", rate: 0.2})
		orders := w.add(caller{ip: 1, path: "/orders", rate: 3, timeout: 6 * time.Second})
		w.run(healthy)

		w.setSome(hangs, 1, only, "east", "west")
		w.run(20 * time.Minute)
		if all := w.run(time.Minute).of(orders); all.percent(all.blamed()) < 80 || len(w.port().FailingClusters()) == 0 {
			t.Errorf("%q: %d blamed of %v, and %q fail", only, len(all.blamed()), all, w.port().FailingClusters())
		}
	}
}
