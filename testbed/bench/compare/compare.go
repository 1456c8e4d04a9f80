package main

import (
	"bytes"
	"fmt"
	"io"

	"golang.org/x/perf/benchfmt"
	"golang.org/x/perf/benchmath"

	"causeway/testbed/internal/benchgate"
)

// A side is one figure that a benchmark reports.
type side struct{ label, pattern, unit string }

type comparison struct {
	title             string
	subject, baseline side
	scale             float64        // from the benchmark's unit to the title's
	gate              benchgate.Gate // for the ratio
}

// A benchmarker runs the benchmarks that match a pattern, and returns the output.
type benchmarker func(pattern string) ([]byte, error)

// run prints each round and the medians. It fails if the median of the rounds'
// ratios has regressed.
func (c comparison) run(w io.Writer, rounds int, bench benchmarker) error {
	const row = "%6v %18.3f %18.3f %7.3f\n"
	fmt.Fprintf(w, "%s\n%6s %18s %18s %7s\n", c.title, "round", c.subject.label, c.baseline.label, "ratio")
	var subjects, baselines, ratios []float64
	for round := range rounds {
		v, err := c.measure(round, bench)
		if err != nil {
			return err
		}
		subjects = append(subjects, v[0])
		baselines = append(baselines, v[1])
		ratios = append(ratios, v[0]/v[1])
		fmt.Fprintf(w, row, round+1, v[0], v[1], v[0]/v[1])
	}
	ratio := median(ratios)
	fmt.Fprintf(w, row, "median", median(subjects).Center, median(baselines).Center, ratio.Center)
	fmt.Fprintf(w, "ratio %.3f ± %s", ratio.Center, ratio.PctRangeString())
	if c.gate.Target > 0 {
		fmt.Fprintf(w, " (target: at least %.2f)", c.gate.Target)
	}
	fmt.Fprintln(w)
	return c.gate.Check(w, c.title+", "+c.subject.label+": the ratio", ratio.Center)
}

// measure returns the subject's and the baseline's figure. The order alternates,
// so that neither always runs on caches that the other has warmed.
func (c comparison) measure(round int, bench benchmarker) (values [2]float64, err error) {
	sides := [2]side{c.subject, c.baseline}
	var out []byte
	for _, i := range []int{round % 2, 1 - round%2} {
		s := sides[i]
		if out == nil || c.subject.pattern != c.baseline.pattern {
			if out, err = bench(s.pattern); err != nil {
				return values, fmt.Errorf("running %s: %w\n%s", s.pattern, err, out)
			}
		}
		values[i] = figure(out, s.unit) * c.scale
		if values[i] == 0 {
			return values, fmt.Errorf("%s reported no %s; it needs root:\n%s", s.pattern, s.unit, out)
		}
	}
	return values, nil
}

func figure(out []byte, unit string) float64 {
	for r := benchfmt.NewReader(bytes.NewReader(out), ""); r.Scan(); {
		if result, ok := r.Result().(*benchfmt.Result); ok {
			if v, ok := result.Value(unit); ok {
				return v
			}
		}
	}
	return 0
}

// median comes with its 95 % confidence interval, as in benchstat.
func median(values []float64) benchmath.Summary {
	return benchmath.AssumeNothing.Summary(benchmath.NewSample(values, &benchmath.DefaultThresholds), 0.95)
}
