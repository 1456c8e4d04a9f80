//go:build linux

package main

import (
	"errors"
	"fmt"
	"io"
	"time"

	"causeway/testbed/internal/benchgate"

	"golang.org/x/perf/benchmath"
)

// minRounds is the smallest sample whose median has a 95 % confidence interval.
const minRounds = 6

// A sample is one measurement of a cell on one side.
type sample struct {
	Units   int64         // bytes, round trips or connections
	Elapsed time.Duration // wall time
	CPU     time.Duration // of the client and the server
}

// rate is in units per second.
func (s sample) rate() float64 { return float64(s.Units) / s.Elapsed.Seconds() }

// cost is in CPU nanoseconds per unit.
func (s sample) cost() float64 { return float64(s.CPU) / float64(s.Units) }

type round [sides]sample

type result struct {
	cell
	rounds []round
}

// median returns the median of a figure over the rounds, with its
// distribution-free confidence interval.
func (r result) median(figure func(round) float64) benchmath.Summary {
	var values []float64
	for _, round := range r.rounds {
		values = append(values, figure(round))
	}
	return benchmath.AssumeNothing.Summary(benchmath.NewSample(values, &benchmath.DefaultThresholds), 0.95)
}

func (r result) rateRatio(baseline side) benchmath.Summary {
	return r.median(func(x round) float64 { return x[causeway].rate() / x[baseline].rate() })
}

// efficiencyRatio compares the work per CPU second, so that higher is better,
// as for rates.
func (r result) efficiencyRatio(baseline side) benchmath.Summary {
	return r.median(func(x round) float64 { return x[baseline].cost() / x[causeway].cost() })
}

// report prints a Markdown table. It fails if a median ratio has regressed.
func report(w io.Writer, results []result, o options) error {
	fmt.Fprintln(w, "Rates and CPU times are Causeway / Cilium / host. Ratios are Causeway's rate, or its work per CPU second, over the other's.")
	fmt.Fprintln(w, "\n| Cell | Rate | CPU time | Rate / Cilium | Per CPU / Cilium | Rate / host | Per CPU / host | Target |")
	fmt.Fprintln(w, "|---|---|---|---|---|---|---|---|")
	var regressions []error
	for _, r := range results {
		ratio := r.rateRatio(cilium)
		gate := r.gate(o)
		regressions = append(regressions, gate.Regression(r.cell.String(), ratio.Center))
		verdict := "met"
		if !gate.Met(ratio.Center) {
			verdict = "**missed**"
		}
		if ratio.Lo < gate.Target && gate.Target <= ratio.Hi {
			verdict += ", within noise"
		}
		rate := r.perSide("%.1f", sample.rate, 1e-3) + " k/s"
		cost := r.perSide("%.1f", sample.cost, 1e-3) + " µs"
		if r.workload == stream {
			rate, cost = r.perSide("%.1f", sample.rate, 8e-9)+" Gbit/s", r.perSide("%.3f", sample.cost, 1)+" ns/B"
		}
		fmt.Fprintf(w, "| %v | %s | %s | %s | %s | %s | %s | %.2f %s |\n", r.cell, rate, cost,
			interval(ratio), interval(r.efficiencyRatio(cilium)), interval(r.rateRatio(host)), interval(r.efficiencyRatio(host)),
			gate.Target, verdict)
	}
	for _, r := range results {
		if o.native && r.scenario == (scenario{path: otherNode}) {
			gate := benchgate.Gate{Target: hostTargets[r.workload]}
			regressions = append(regressions, gate.Check(w, r.cell.String()+" over the host's rate", r.rateRatio(host).Center))
		}
	}
	return errors.Join(regressions...)
}

func (r result) perSide(format string, figure func(sample) float64, scale float64) string {
	of := func(s side) float64 { return scale * r.median(func(x round) float64 { return figure(x[s]) }).Center }
	return fmt.Sprintf(format+" / "+format+" / "+format, of(causeway), of(cilium), of(host))
}

func interval(s benchmath.Summary) string {
	return fmt.Sprintf("%.3f (%.2f–%.2f)", s.Center, s.Lo, s.Hi)
}
