//go:build linux

package main

import (
	"strings"
	"testing"
	"time"
)

// drifting returns rounds on a machine whose speed varies sixfold, in which
// Causeway has the given ratios to Cilium, and the host twice Cilium's rate.
func drifting(ratios ...float64) (rounds []round) {
	for i, ratio := range ratios {
		of := func(factor float64) sample {
			return sample{Units: int64(factor * 10000 * float64(1+i%6)), Elapsed: time.Second, CPU: time.Second / 2}
		}
		rounds = append(rounds, round{causeway: of(ratio), cilium: of(1), host: of(2)})
	}
	return rounds
}

func TestReportJudgesPairedRatios(t *testing.T) {
	steady := drifting(1.1, 1.1, 1.1, 1.1, 1.1, 1.1)
	for _, c := range []struct {
		result
		want   string
		passes bool
	}{
		{result{cell{connections, scenario{otherNode, true}}, steady}, "| connect/other-node/policy | 38.5 / 35.0 / 70.0 k/s | 13.3 / 14.6 / 7.3 µs | " +
			"1.100 (1.10–1.10) | 1.100 (1.10–1.10) | 0.550 (0.55–0.55) | 0.550 (0.55–0.55) | 1.05 met |", true},
		{result{cell{roundTrips, scenario{otherNode, false}}, steady}, "| 1.20 **missed** |", true},
		{result{cell{roundTrips, scenario{external, false}}, steady}, "| 1.05 met |", true},
		{result{cell{stream, scenario{}}, drifting(9, 0.9, 0.9, 0.9, 0.9, 0.9)}, "| 1.05 **missed**, within noise |", false},
	} {
		var out strings.Builder
		if err := report(&out, []result{c.result}, options{tuned: true}); (err == nil) != c.passes || !strings.Contains(out.String(), c.want) {
			t.Errorf("want %s, got %v:\n%s", c.want, err, &out)
		}
	}
}

func TestSixRoundsUseEveryOrder(t *testing.T) {
	seen := map[[sides]side]bool{}
	for n := range 6 {
		o := order(n)
		if o[0] == o[1] || o[1] == o[2] || o[0] == o[2] || seen[o] {
			t.Errorf("round %d has the order %v", n, o)
		}
		seen[o] = true
	}
}
