package balance

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
)

// namedPaths have a name in each possible place.
var namedPaths = []string{"/", "/%s", "/u/%s", "/u/%s/profile", "/repos/%s/%s", "/search?q=%s"}

func TestTrafficLeavesResponsesThatNeverComplete(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	for _, f := range []fault{hangs, goesQuiet, stalls, stallsChunked} {
		for i, path := range namedPaths {
			for j, c := range []caller{
				{rate: 8, timeout: 2 * time.Second},
				{rate: 8, timeout: 10 * time.Second, names: 5},
				{rate: 40, timeout: time.Second, names: 300},
				{rate: 15, timeout: 6 * time.Second, lasts: 3 * time.Second, pause: 100 * time.Millisecond},
			} {
				algorithm := algorithms[(i+j)%len(algorithms)]
				w := newWorld(21, 1, evenClusters, with(algorithm, local))
				c.ip = 1
				c.path = path
				w.add(c)
				w.run(10 * time.Second)

				w.set(f, "east")
				moving := c.timeout + 3*time.Second
				if f == stalls || f == stallsChunked {
					moving += c.lasts // West has to get as far.
				}
				w.run(moving)
				if during := w.run(time.Minute); during.percentFailed() > 1 {
					t.Errorf("%s, %s, %+v: %v", f, algorithm, c, during)
				}

				w.set(works, "east")
				w.run(40 * time.Second)
				if after := w.run(10 * time.Second); after.percentIn("east") < 95 {
					t.Errorf("%s, %s, %+v: after the repair: %v", f, algorithm, c, after)
				}
			}
		}
	}
}

func TestTrafficLeavesResponsesThatBreakLate(t *testing.T) {
	for _, lasts := range []time.Duration{0, 20 * time.Second, never} {
		for _, rate := range []float64{8, 30} {
			w := newWorld(22, 1, evenClusters, local)
			w.add(caller{ip: 1, path: "/u/%s", rate: rate, timeout: 40 * time.Second, lasts: lasts, pause: time.Second})
			w.run(5 * time.Second)

			// A stream proves its cluster by outliving the failures, and need not end.
			w.set(breaksLate, "east")
			w.run(lateBreak + 4*time.Second + min(lasts, lateBreak+3*time.Second))
			if during := w.run(time.Minute); during.percentIn("east") > 1 {
				t.Errorf("responses of %v, %v per second: %v", lasts, rate, during)
			}

			w.set(works, "east")
			w.run(time.Minute)
			if after := w.run(10 * time.Second); after.percentIn("east") < 100 {
				t.Errorf("responses of %v, %v per second, after the repair: %v", lasts, rate, after)
			}
		}
	}
}

func TestLateFailuresOfAllClustersMoveNothing(t *testing.T) {
	for _, f := range []fault{stalls, stallsChunked, breaksLate} {
		w := newWorld(23, 1, evenClusters, eastFirst)
		w.add(caller{ip: 1, rate: 20, timeout: 15 * time.Second})
		w.run(5 * time.Second)
		w.set(f, "east", "west")
		if during := w.run(2 * time.Minute); during.percentIn("west") > 1 {
			t.Errorf("%s: %v", f, during)
		}
	}
}

func TestCallersThatLeaveAHealthyServiceMoveNothing(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	const s, ms = time.Second, time.Millisecond
	for name, c := range map[string]caller{
		"polls without events":         {polls: true, timeout: 6 * s},
		"polls with names":             {polls: true, timeout: 6 * s, path: "/u/%s/events", events: 0.2},
		"polls of a read's path":       {polls: true, timeout: 30 * s, path: "/u/%s?watch=1"},
		"polls with events at once":    {polls: true, timeout: 4 * s, events: 0.2},
		"polls with events later":      {polls: true, timeout: 6 * s, events: 0.5, work: 5 * s},
		"polls that the server ends":   {polls: true, timeout: 20 * s, events: 0.2, hold: 10 * s},
		"gRPC streams":                 {polls: true, timeout: 6 * s, events: 0.2, work: s, lasts: never, grpc: true},
		"watches with a snapshot":      {timeout: 5 * s, lasts: never},
		"watches with rare heartbeats": {timeout: 10 * s, lasts: never, pause: 4 * s},
		"downloads":                    {timeout: 9 * s, lasts: 10 * s, pause: 200 * ms, sized: true},
		"throttled downloads":          {timeout: 5500 * ms, lasts: 10 * s, pause: 2 * s, sized: true},
	} {
		for i, rate := range []float64{0.3, 2, 20} {
			w := newWorld(uint64(24+i), 1, evenClusters, eastFirst)
			if rate == 2 {
				w.add(caller{ip: 1, path: "/u/%s", rate: 5})
				w.run(5 * time.Second)
			} else {
				w.answerOnce("/v1/status/ready")
			}
			c.ip = 1
			c.rate = rate
			leaver := w.add(c)

			all := w.run(2 * time.Minute)
			if blamed := len(all.of(leaver).blamed()); blamed > 0 || all.percentIn("east") < 100 || w.port().Base().results.Steering() {
				t.Errorf("%s, %v per second: %d blamed of %v", name, rate, blamed, all)
			}
		}
	}
}

func TestUsersWhoCancelAtAnyTimeMoveNothing(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	for name, c := range map[string]caller{
		"long polls": {polls: true, timeout: 60 * s, events: 0.1, work: 30 * s, hold: 30 * s},
		"downloads":  {timeout: 20 * s, lasts: 10 * s, pause: 700 * ms, sized: true},
		"tokens":     {timeout: 8 * s, lasts: 5 * s, pause: 100 * ms},
	} {
		w := newWorld(27, 1, evenClusters, eastFirst)
		c.rate = 5
		c.cancels = true
		w.add(c)
		w.run(40 * time.Second)
		if all := w.run(2 * time.Minute); all.percent(all.blamed()) > 1 || all.percentIn("east") < 100 {
			t.Errorf("%s: %d blamed of %v", name, len(all.blamed()), all)
		}
	}
}

func TestLeastLatencyDoesNotTakePollsForSlowRequests(t *testing.T) {
	w := newWorld(28, 1, evenClusters, with(lb.LeastLatency, local))
	w.add(caller{ip: 1, path: "/events", rate: 10, polls: true, events: 0.2, timeout: 6 * time.Second})
	w.run(10 * time.Second)
	if all := w.run(time.Minute); all.percentIn("east") < 99 {
		t.Error(all)
	}
}

func TestSubscriptionThatRunsOutOfEventsIsForgiven(t *testing.T) {
	w := newWorld(29, 1, evenClusters, eastFirst)
	c := w.add(caller{ip: 1, rate: 5, polls: true, events: 1, lasts: never, timeout: 6 * time.Second})
	w.run(20 * time.Second)
	c.events = 0
	w.run(3 * time.Minute)
	if all := w.run(time.Minute); len(all.blamed()) > 0 || all.percentIn("east") < 100 || len(w.port().FailingClusters()) > 0 {
		t.Errorf("%d blamed of %v, and %q fail", len(all.blamed()), all, w.port().FailingClusters())
	}
}

func TestHangOfAPathThatHasNeverAnswered(t *testing.T) {
	w := newWorld(30, 1, evenClusters, eastFirst)
	w.set(hangs, "east")
	w.add(caller{ip: 1, rate: 15})
	w.run(3 * time.Second)
	if during := w.run(40 * time.Second); during.percentFailed() > 1 {
		t.Error(during)
	}
}

func TestHangOfAPathThatIsAlwaysSlow(t *testing.T) {
	w := newWorld(31, 1, evenClusters, eastFirst)
	w.add(caller{ip: 1, rate: 15, work: 5 * time.Second, timeout: 8 * time.Second})
	w.run(10 * time.Second)
	w.set(hangs, "east")
	w.run(15 * time.Second)
	if during := w.run(40 * time.Second); during.percentFailed() > 1 {
		t.Error(during)
	}
}

// Failures that arrive after the last request leave the other clusters untested.
func TestUntestedFailoverIsNoOutage(t *testing.T) {
	w := newWorld(32, 1, evenClusters, local)
	w.set(breaksLate, "east")
	w.add(caller{ip: 1, rate: 8, timeout: time.Minute})
	w.run(10 * time.Second)
	w.callers = nil
	w.run(15 * time.Second)
	if failing, problems := w.port().FailingClusters(), w.nodes[0].Failovers().Messages(); len(failing) > 0 || len(problems) != 1 {
		t.Errorf("%q fail, with the problems %q", failing, problems)
	}
}

func TestStandbyThatQueuesGetsWhatItCanServe(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	const s, ms = time.Second, time.Millisecond
	for _, q := range []queue{skips, ignores} {
		for i, c := range []struct {
			nodes, pods, workers int
			work, timeout        time.Duration
			// load is a multiple of west's capacity.
			load   float64
			varies bool
			fault  fault
		}{
			{1, 2, 1, 200 * ms, 2 * s, 1.5, false, fails500},
			{1, 1, 1, 100 * ms, 2 * s, 1.5, false, hangs},
			{1, 1, 1, 100 * ms, s, 4, true, fails500},
			{1, 2, 4, 50 * ms, 500 * ms, 1.2, true, fails503},
			{1, 1, 8, s, 2 * s, 2, false, fails500},
			{1, 2, 2, 400 * ms, 10 * s, 3, true, stalls},
			{3, 3, 2, 100 * ms, 2 * s, 2, true, hangs},
			{20, 2, 2, 40 * ms, 3 * s, 3, true, fails500},
			{100, 2, 2, 40 * ms, 2 * s, 2, false, fails500},
		} {
			t.Run(fmt.Sprintf("%s, %+v", q, c), func(t *testing.T) {
				w := newWorld(uint64(33+i), c.nodes, map[string]int{"east": 2, "west": c.pods}, eastFirst)
				for _, p := range w.pods {
					if p.cluster == "west" {
						p.workers = make([]time.Duration, c.workers)
						p.queue = q
					}
				}
				capacity := float64(c.pods*c.workers) / c.work.Seconds()
				w.add(caller{ip: 1, rate: c.load * capacity, work: c.work, timeout: c.timeout, varies: c.varies})
				w.run(5 * time.Second)

				w.set(c.fault, "east")
				w.run(5*time.Second + 10*c.timeout)
				var used []float64
				mean := 0.0
				for range 4 {
					period := w.run(20 * time.Second)
					used = append(used, 100*float64(len(period)-len(period.failed()))/(20*capacity))
					mean += used[len(used)-1] / 4
				}
				t.Logf("west serves %.0f %% of what it can, and in periods of 20 s %.0f", mean, used)
				if mean < 80 || slices.Min(used) < 60 {
					t.Fail()
				}

				w.set(works, "east")
				w.run(30 * time.Second)
				if after := w.run(10 * time.Second); after.percentIn("east") < 99 {
					t.Errorf("after the repair: %v", after)
				}
			})
		}
	}
}

func TestStandbyWithRoomIsNotLimited(t *testing.T) {
	for _, work := range []time.Duration{worldWork, 1500 * time.Millisecond} {
		w := newWorld(42, 1, evenClusters, eastFirst)
		w.add(caller{ip: 1, rate: 30, work: work})
		w.run(5 * time.Second)
		w.set(fails500, "east")
		w.setSome(hangs, 0.05, "", "west")
		w.run(10 * time.Second)
		if during := w.run(3 * time.Minute); during.percentIn("east") > 1 {
			t.Errorf("with responses of %v: %v", work, during)
		}
	}
}

func TestExcessOfAQueueGoesToAThirdCluster(t *testing.T) {
	w := newWorld(43, 1, map[string]int{"east": 2, "west": 1, "north": 1}, eastFirst)
	west := w.pods[target("west", 1).TargetKey]
	west.workers = make([]time.Duration, 1)
	west.queue = ignores
	w.add(caller{ip: 1, rate: 25, work: 100 * time.Millisecond})
	w.run(5 * time.Second)
	w.set(fails500, "east")
	w.run(20 * time.Second)
	if during := w.run(time.Minute); during.percentFailed() > 1 || during.percentIn("west") < 30 {
		t.Errorf("%v, and %.0f %% in west", during, during.percentIn("west"))
	}
}
