package balance

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

var algorithms = []lb.L7Algorithm{lb.RoundRobin, lb.LeastRequest, lb.Random, lb.Hashed, lb.LeastLatency}

var evenClusters = map[string]int{"east": 2, "west": 2}

func eastFirst(o *lb.L7Options) { o.Failover = []string{"east", "west", "north"} }
func local(o *lb.L7Options)     { o.Affinity = lb.AffinityLocal }

func halves(o *lb.L7Options) {
	o.Weights = []lb.ClusterWeight{{Cluster: "east", Weight: 1}, {Cluster: "west", Weight: 1}}
}

func with(algorithm lb.L7Algorithm, more func(*lb.L7Options)) func(*lb.L7Options) {
	return func(o *lb.L7Options) {
		o.Algorithm = algorithm
		more(o)
	}
}

func TestTrafficLeavesAndReturns(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	settings := map[string]func(*lb.L7Options){"order": eastFirst, "affinity": local, "weights": halves}
	for name, setting := range settings {
		for _, algorithm := range algorithms {
			for _, f := range outages {
				t.Run(fmt.Sprintf("%s, %s, %s", name, algorithm, f), func(t *testing.T) {
					w := newWorld(1, 1, map[string]int{"east": 4, "west": 1}, with(algorithm, setting))
					w.add(caller{ip: 1, rate: 30})
					usual := w.run(5 * time.Second).percentIn("east")

					w.set(f, "east")
					w.run(3 * time.Second)
					if during := w.run(40 * time.Second); during.percentFailed() > 1 {
						t.Errorf("from 3 s after the fault: %v", during)
					}
					if _, reason, code := w.port().SharesWithCode(); code != lb.CodeFailover ||
						!strings.Contains(reason, "east fails most requests") {
						t.Errorf("it reports %q with the code %q", reason, code)
					}

					w.set(works, "east")
					w.run(30 * time.Second)
					if after := w.run(10 * time.Second); after.percentIn("east") < usual-12 {
						t.Errorf("from 30 s after the repair: %v, and before the fault %.0f %% in east", after, usual)
					}
				})
			}
		}
	}
}

func TestQuietNodeLosesFewRequests(t *testing.T) {
	for _, algorithm := range algorithms {
		for _, f := range outages {
			for _, c := range []caller{{ip: 1}, {ip: 1, path: "/users/%d"}, {ip: 1, path: "/%s"}, {path: "/"}} {
				w := newWorld(2, 1, evenClusters, with(algorithm, local))
				c.rate = 1.0 / 3
				w.add(c)
				w.run(9 * time.Second)

				w.set(f, "east")
				if during := w.run(90 * time.Second); len(during.failed()) > 5 {
					t.Errorf("%s, %s, %+v: %d of %d failed", algorithm, f, c, len(during.failed()), len(during))
				}
			}
		}
	}
}

func TestTrafficReturnsGradually(t *testing.T) {
	w := newWorld(3, 1, evenClusters, eastFirst)
	w.add(caller{ip: 1, rate: 300})
	w.set(fails500, "east")
	w.run(2 * time.Second)
	w.set(works, "east")

	var shares []float64
	for range 15 {
		shares = append(shares, w.run(time.Second).percentIn("east"))
	}
	for i := 1; i < len(shares); i++ {
		if step := shares[i] - shares[i-1]; step > 30 || step < -2 || shares[len(shares)-1] != 100 {
			t.Fatalf("east's share in each second: %.0f", shares)
		}
	}
}

func TestThirdClusterServes(t *testing.T) {
	for _, f := range outages {
		w := newWorld(4, 1, map[string]int{"east": 2, "west": 2, "north": 1}, eastFirst)
		w.add(caller{ip: 1, rate: 30})
		w.run(2 * time.Second)
		w.set(f, "east", "west")
		w.run(6 * time.Second)
		if during := w.run(40 * time.Second); during.percentFailed() > 2 {
			t.Errorf("%s: %v", f, during)
		}
	}
}

func TestStandbysBriefErrorsDoNotSendTrafficBack(t *testing.T) {
	w := newWorld(15, 1, evenClusters, eastFirst)
	w.add(caller{ip: 1, rate: 300})
	w.set(fails500, "east")
	w.run(10 * time.Second)
	w.set(fails503, "west")
	w.run(2 * time.Second)
	w.set(works, "west")
	if after := w.run(20 * time.Second); after.percentFailed() > 1 {
		t.Error(after)
	}
}

func TestClusterThatFailsMostRequests(t *testing.T) {
	w := newWorld(5, 1, evenClusters, eastFirst)
	w.add(caller{ip: 1, path: "/users/%s", rate: 100})
	w.setSome(fails500, 0.05, "", "west")
	w.setSome(fails500, 0.75, "", "east")
	w.run(3 * time.Second)
	if during := w.run(time.Minute); during.percentIn("east") > 2 {
		t.Error(during)
	}
}

func TestErrorOfAllClustersMovesNothing(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	for _, f := range []fault{fails500, fails503, closes, hangs, failsEarly, notFound} {
		for _, share := range []float64{0.05, 0.3, 1} {
			for _, rate := range []float64{10, 300} {
				w := newWorld(6, 1, evenClusters, eastFirst)
				w.add(caller{ip: 1, rate: rate / 2})
				w.add(caller{ip: 2, path: "/users/%s", rate: rate / 2})
				w.setSome(f, share, "", "east", "west")

				// It takes a few requests to learn that west is no better.
				during := w.run(time.Minute)
				if moved := len(during.in("west")); moved > 16 {
					t.Errorf("%s for %v of %v requests per second: %d went to west", f, share, rate, moved)
				}
				w.set(works, "east", "west")
				if after := w.run(30 * time.Second); len(after.in("west")) > 3 {
					t.Errorf("%s for %v of %v requests per second, after the repair: %v", f, share, rate, after)
				}
			}
		}
	}
}

func TestClusterThatFindsNothingIsNoReplacement(t *testing.T) {
	w := newWorld(7, 1, evenClusters, eastFirst)
	w.add(caller{ip: 1, rate: 100})
	w.set(fails500, "east")
	w.set(notFound, "west")
	if during := w.run(time.Minute); during.percentIn("west") > 1 {
		t.Error(during)
	}
}

func TestSeveralBadPathsDoNotMoveTheOthers(t *testing.T) {
	for _, rate := range []float64{0.2, 10} {
		for _, ips := range [][3]byte{{1, 2, 3}, {1, 1, 1}} {
			w := newWorld(16, 1, evenClusters, eastFirst)
			good := w.add(caller{ip: ips[0], rate: rate})
			w.add(caller{ip: ips[1], path: "/bad/a", rate: 30})
			w.add(caller{ip: ips[2], path: "/bad/b", rate: 30})
			w.setSome(fails503, 1, "/bad", "east", "west")
			if all := w.run(time.Minute); len(all.of(good).in("west")) > 0 || len(all.in("west")) > 30 {
				t.Errorf("callers %v: all have %v, and the good one %v", ips, all, all.of(good))
			}
		}
	}
}

func TestMonitorDoesNotHoldAnApplication(t *testing.T) {
	w := newWorld(19, 1, evenClusters, eastFirst)
	app := w.add(caller{ip: 1, path: "/db/query", rate: 6})
	monitor := w.add(caller{ip: 2, path: "/ping", rate: 0.2})
	w.run(9 * time.Second)

	w.setSome(fails500, 1, "/db", "east")
	w.run(5 * time.Second)
	if during := w.run(time.Minute); during.of(app).percentFailed() > 2 || during.of(monitor).percentIn("east") < 100 {
		t.Errorf("the application has %v, and the monitor %v", during.of(app), during.of(monitor))
	}
	if failing := w.port().FailingClusters(); !slices.Equal(failing, []string{"east"}) {
		t.Errorf("it reports %q", failing)
	}
}

func TestClusterWithoutAShareIsNotBlamed(t *testing.T) {
	w := newWorld(20, 1, evenClusters, func(o *lb.L7Options) { eastFirst(o); o.StrictFailover = true })
	w.add(caller{ip: 1, rate: 30})
	w.set(fails500, "east")
	w.run(5 * time.Second)

	for i := range evenClusters["east"] {
		lost := target("east", i+1)
		lost.Quarantined = true
		w.nodes[0].Apply([]state.Update{{Target: lost}})
	}
	if shares, reason := w.port().Shares(); shares["west"] != 1 || strings.Contains(reason, "fails most") {
		t.Errorf("it reports %v (%s)", shares, reason)
	}
}

func TestHangAfterTheHeadersAtAHighRate(t *testing.T) {
	w := newWorld(17, 1, evenClusters, eastFirst)
	w.add(caller{ip: 1, rate: 3000})
	w.run(time.Second)
	w.set(goesQuiet, "east")
	w.run(3 * time.Second)
	if during := w.run(6 * time.Second); during.percentFailed() > 1 {
		t.Error(during)
	}
}

func TestQuietWatchesStay(t *testing.T) {
	for _, algorithm := range algorithms {
		w := newWorld(8, 1, evenClusters, with(algorithm, local))
		w.add(caller{ip: 1, path: "/watch", rate: 20, watch: true, timeout: 5 * time.Second})
		w.add(caller{ip: 1, rate: 1})
		if all := w.run(time.Minute); all.percentIn("east") < 99 {
			t.Errorf("%s: %v", algorithm, all)
		}
	}
}

// As in LLM inference: the headers come at once, and the first token when a worker is free.
func TestLeastLatencySeesOverloadedStreams(t *testing.T) {
	w := newWorld(9, 1, evenClusters, with(lb.LeastLatency, local))
	for _, p := range w.pods {
		if p.cluster == "east" {
			p.workers = make([]time.Duration, 2)
		}
	}
	w.add(caller{ip: 1, rate: 10, work: time.Second, timeout: 5 * time.Second, streams: true})
	if all := w.run(time.Minute); all.percentFailed() > 1 || all.percentIn("east") < 15 {
		t.Error(all)
	}
}

// B's requests fail in every cluster, and outnumber A's.
func TestAlwaysFailingCallerDoesNotHoldOthers(t *testing.T) {
	w := newWorld(10, 1, evenClusters, eastFirst)
	a := w.add(caller{ip: 1, rate: 10})
	w.add(caller{ip: 2, path: "/slow", rate: 40, work: time.Second, timeout: 300 * time.Millisecond})
	w.run(5 * time.Second)

	w.set(fails500, "east")
	w.run(3 * time.Second)
	if during := w.run(40 * time.Second).of(a); during.percentFailed() > 1.5 {
		t.Errorf("during the outage: %v", during)
	}
	w.set(works, "east")
	w.run(30 * time.Second)
	if after := w.run(10 * time.Second).of(a); after.percentIn("east") < 100 {
		t.Errorf("after it: %v", after)
	}
}

func TestSettingsThatKeepTraffic(t *testing.T) {
	for explanation, setting := range map[string]func(*lb.L7Options){
		lb.AnnotationL7OutlierFailures: func(o *lb.L7Options) { eastFirst(o); o.OutlierFailures = 0 },
		lb.AnnotationFailoverStrict:    func(o *lb.L7Options) { eastFirst(o); o.StrictFailover = true },
		"gives west no weight": func(o *lb.L7Options) {
			o.Weights = []lb.ClusterWeight{{Cluster: "east", Weight: 1}, {Cluster: "west"}}
		},
	} {
		for _, algorithm := range algorithms {
			w := newWorld(11, 1, evenClusters, with(algorithm, setting))
			w.add(caller{ip: 1, rate: 30})
			w.set(fails503, "east")
			if during := w.run(30 * time.Second); during.percentIn("east") != 100 {
				t.Errorf("%s, %s: %v", explanation, algorithm, during)
			}
			if _, reason := w.port().Shares(); !strings.Contains(reason, explanation) {
				t.Errorf("%s: the reason is %q, want %q", algorithm, reason, explanation)
			}
		}
	}
}

func TestStrictOrder(t *testing.T) {
	b := newBench(func(o *lb.L7Options) {
		eastFirst(o)
		o.StrictFailover = true
		o.MaxEjected = 100
	}).fill(2, "east", "west")
	p := b.port()
	east := p.Endpoints()[:2]
	standby := p.Endpoints()[2]
	wantOnly := func(when, cluster string, q Query) {
		t.Helper()
		for range 20 {
			if e, err := p.Pick(&q); err != nil || e.Target().Cluster != cluster {
				t.Fatalf("%s: got %v, %v; want %s", when, e, err, cluster)
			}
		}
	}

	attempts(east[0], "LLLLL")
	east[1].SetHealthy(false, "test")
	wantOnly("with one pod ejected and one unhealthy", "east", Query{})
	wantOnly("with a session in the standby", "east", Query{Only: standby, Pinned: true})
	if e, err := p.Pick(&Query{Tried: east}); err == nil || p.Resume(standby.SessionID(), 0, true) != nil {
		t.Errorf("a retry goes to %v, or a session stays in the standby", e)
	}

	b.quarantine("east", 1, 2)
	wantOnly("with one pod left", "east", Query{})
	b.quarantine("east", 2, 2)
	wantOnly("with none left", "west", Query{})
}

func TestWeightZeroGetsNoRetry(t *testing.T) {
	b := newBench(func(o *lb.L7Options) {
		o.Weights = []lb.ClusterWeight{{Cluster: "east", Weight: 1}, {Cluster: "west"}}
	}).fill(1, "east", "west", "north")
	if e, err := b.port().Pick(&Query{Tried: b.port().Endpoints()[:1]}); err == nil {
		t.Errorf("a retry goes to %s", e.Target().Cluster)
	}
}

func TestRoutesShareTheServicesResults(t *testing.T) {
	w := newWorld(12, 1, evenClusters, eastFirst)
	route := w.port().Variant(&routing.Balancing{Algorithm: string(lb.LeastRequest)})
	w.add(caller{ip: 1, rate: 30})
	w.set(fails500, "east")
	w.run(3 * time.Second)

	e, err := route.Pick(&Query{Caller: w.callers[0].address(), Request: get("/")})
	if err != nil || e.Target().Cluster != "west" || e.Port() != route {
		t.Errorf("got %v, %v; want the route's endpoint in west", e, err)
	}
}

func TestFailingPodIsEjectedWithinItsCluster(t *testing.T) {
	for _, f := range []fault{fails500, fails503, hangs, failsAtLast} {
		w := newWorld(13, 1, evenClusters, local)
		w.add(caller{ip: 1, rate: 30})
		w.run(time.Second)
		bad := w.port().Endpoints()[0]
		*w.pods[bad.Target().TargetKey] = worldPod{cluster: "east", fault: f, share: 1}
		w.run(3 * time.Second)

		during := w.run(5 * time.Second)
		if h := bad.Health(); len(during.failed())+len(during.in("west")) > 0 || !h.Ejected || !h.Failing {
			t.Errorf("%s: %v, %+v", f, during, h)
		}
	}
}

func TestFirstPodOfAPreferredClusterStartsSlowly(t *testing.T) {
	b := newBench(func(o *lb.L7Options) { local(o); o.SlowStart = 10 * time.Second }).fill(2, "west")
	b.Apply([]state.Update{{Target: target("east", 1)}})
	for _, want := range []int{100, 500, 1000} {
		if by, _ := b.picks(t, 1000); !within(by["east"], want, 2, 1000) {
			t.Errorf("%v, want %d in east", by, want)
		}
		b.pass(5 * time.Second)
	}
}

func TestEjectedPodsAreNotCalledUnready(t *testing.T) {
	b := newBench(local).fill(1, "east", "west")
	attempts(b.port().Endpoints()[0], "LLLLL")
	if _, reason := b.port().Shares(); reason != "failover: no healthy local backend" {
		t.Error(reason)
	}
}

// Each node sends 2 requests per second. West can serve all of them, or half. It rejects
// the excess, or queues it.
func TestManyNodesSettleAfterAFailover(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	for _, west := range []struct {
		workers  int
		patience time.Duration
		// served and swing are percentages of all requests.
		served, swing float64
	}{{10, 0, 95, 10}, {2, time.Second, 45, 10}, {2, 0, 45, 10}} {
		w := newWorld(14, 500, map[string]int{"east": 5, "west": 5}, eastFirst)
		for _, p := range w.pods {
			if p.cluster == "west" {
				p.workers = make([]time.Duration, west.workers)
				p.patience = west.patience
			}
		}
		w.add(caller{ip: 1, rate: 1000, timeout: 3 * time.Second})

		settled := func(phase string) (share float64, all calls) {
			w.run(40 * time.Second)
			var shares []float64
			for range 12 {
				period := w.run(5 * time.Second)
				shares = append(shares, period.percentIn("east"))
				all = append(all, period...)
			}
			t.Logf("%+v, %s: %v; in periods of 5 s %.1f to %.1f %%", west, phase, all, slices.Min(shares), slices.Max(shares))
			if slices.Max(shares)-slices.Min(shares) > west.swing {
				t.Errorf("east's share does not settle: %.0f", shares)
			}
			return all.percentIn("east"), all
		}

		w.set(fails500, "east")
		if _, during := settled("east fails"); 100-during.percentFailed() < west.served {
			t.Errorf("west could serve %.0f %%", west.served)
		}
		w.set(works, "east")
		if share, _ := settled("east is repaired"); share < 99 {
			t.Error("traffic has not returned")
		}
	}
}

func TestWhichPathsAreAlike(t *testing.T) {
	path := func(text string) uint64 { return (&Query{Request: get(text)}).path() }
	for pair, alike := range map[[2]string]bool{
		{"/users/1?a=b", "/users/23"}:                           true,
		{"/u/123e4567-e89b-12d3-a456-426614174000/x", "/u/7/x"}: true,
		{"/users/1", "/orders/1"}:                               false,
		{"/v1/feed", "/v2/feed"}:                                false,
		{"/users/add", "/users/1"}:                              false,
		{"/users", "/users/1"}:                                  false,
	} {
		if (path(pair[0]) == path(pair[1])) != alike {
			t.Errorf("%q: want alike=%t", pair, alike)
		}
	}
}

func TestFastErrorsEarnNoMoreThanAnEvenShare(t *testing.T) {
	for _, algorithm := range []lb.L7Algorithm{lb.LeastRequest, lb.LeastLatency} {
		for _, f := range []fault{notFound, failsEarly, failsAtLast} {
			w := newWorld(18, 1, map[string]int{"east": 2}, func(o *lb.L7Options) {
				o.Algorithm = algorithm
				o.OutlierFailures = 0
			})
			bad := w.pods[target("east", 1).TargetKey]
			bad.fault = f
			bad.share = 1
			w.add(caller{ip: 1, rate: 30, work: 400 * time.Millisecond})

			all := w.run(30 * time.Second)
			if share := all.percent(all.where(func(c *call) bool { return c.pod == bad })); share > 52 {
				t.Errorf("%s: a pod that %s gets %.0f %%", algorithm, f, share)
			}
		}
	}
}
