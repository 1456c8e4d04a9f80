package balance

import (
	"math"
	"testing"
	"time"

	"pgregory.net/rapid"

	"causeway/internal/dev/testenv"
	"causeway/lb"
)

// drawWorld returns a function that makes the same random world each time.
func drawWorld(t *rapid.T, preferences ...func(*lb.L7Options)) func() *world {
	seed := rapid.Uint64().Draw(t, "seed")
	pods := map[string]int{
		"east": rapid.IntRange(1, 6).Draw(t, "east"), "west": rapid.IntRange(1, 6).Draw(t, "west"),
		"north": rapid.IntRange(0, 2).Draw(t, "north"),
	}
	algorithm := rapid.SampledFrom(algorithms).Draw(t, "algorithm")
	preference := preferences[rapid.IntRange(0, len(preferences)-1).Draw(t, "preference")]
	limit := rapid.SampledFrom([]int{0, 1, 5}).Draw(t, "outlier failures")
	ejected := rapid.SampledFrom([]int{0, 50, 100}).Draw(t, "max ejected")

	return func() *world {
		return newWorld(seed, 1, pods, func(o *lb.L7Options) {
			o.Algorithm = algorithm
			o.OutlierFailures = limit
			o.MaxEjected = ejected
			preference(o)
		})
	}
}

func TestFailingNeverRaisesAShare(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	rapid.Check(t, func(t *rapid.T) {
		create := drawWorld(t, eastFirst, local, halves, func(*lb.L7Options) {})
		load := caller{
			ip: byte(rapid.IntRange(0, 1).Draw(t, "caller")), path: rapid.SampledFrom([]string{"/", "/%s"}).Draw(t, "path"),
			rate: rapid.SampledFrom([]float64{3, 15, 100}).Draw(t, "rate"),
			work: rapid.SampledFrom([]time.Duration{worldWork, 400 * time.Millisecond}).Draw(t, "work"),
		}
		f := rapid.SampledFrom(append([]fault{notFound}, outages...)).Draw(t, "fault")
		rate := rapid.SampledFrom([]float64{0.3, 0.7, 1}).Draw(t, "failure rate")
		cluster := rapid.SampledFrom([]string{"east", "west"}).Draw(t, "cluster")
		whole := rapid.Bool().Draw(t, "whole cluster")

		share := func(f fault) (percent float64, n int) {
			w := create()
			w.add(load)
			w.run(5 * time.Second)

			first := w.pods[target(cluster, 1).TargetKey]
			first.fault = f
			first.share = rate
			if whole {
				w.setSome(f, rate, "", cluster)
			}
			all := w.run(time.Duration(600 / load.rate * float64(time.Second)))
			return all.percent(all.where(func(c *call) bool { return c.pod == first || (whole && c.pod.cluster == cluster) })), len(all)
		}

		healthy, n := share(works)
		failing, _ := share(f)
		noise := 1 + 5*math.Sqrt(2*healthy*(100-healthy)/float64(n))
		if failing > healthy+noise {
			t.Fatalf("the share is %.1f %% while it works, and %.1f %% while it fails", healthy, failing)
		}
	})
}

func TestOneCallerNeverMovesAnother(t *testing.T) {
	testenv.WithoutRace(t, "a long simulation in one goroutine")
	rapid.Check(t, func(t *rapid.T) {
		w := drawWorld(t, eastFirst, local)()
		victim := w.add(caller{
			ip: 1, path: rapid.SampledFrom([]string{"/", "/%s"}).Draw(t, "victim's path"),
			rate: rapid.SampledFrom([]float64{0.2, 2, 30}).Draw(t, "victim's rate"),
		})
		w.run(5 * time.Second)

		rogue := caller{ip: 2, rate: rapid.SampledFrom([]float64{1, 10, 200}).Draw(t, "rogue's rate")}
		if rapid.Bool().Draw(t, "short deadline") {
			rogue.path = rapid.SampledFrom([]string{"/", "/slow", "/slow/%s"}).Draw(t, "rogue's path")
			rogue.work = 3 * time.Second
			rogue.timeout = rapid.SampledFrom([]time.Duration{time.Millisecond, 300 * time.Millisecond, 2 * time.Second}).Draw(t, "deadline")
		} else {
			rogue.path = rapid.SampledFrom([]string{"/bad", "/bad/%s"}).Draw(t, "rogue's path")
			f := rapid.SampledFrom([]fault{fails500, fails503, closes, hangs, failsAtLast}).Draw(t, "fault")
			where := rapid.SampledFrom([][]string{{"east"}, {"east", "west", "north"}}).Draw(t, "where")
			w.setSome(f, rapid.SampledFrom([]float64{0.6, 1}).Draw(t, "failure rate"), "/bad", where...)
		}
		w.add(rogue)

		// least_latency sends under 1 % to other clusters in any case.
		calls := w.run(time.Minute).of(victim)
		allowed := 0
		if w.port().Route().Options.Algorithm == lb.LeastLatency {
			allowed = 1 + len(calls)/50
		}
		if moved := len(calls) - len(calls.in("east")); moved > allowed {
			t.Fatalf("%d of the victim's %d requests have left east", moved, len(calls))
		}
	})
}
