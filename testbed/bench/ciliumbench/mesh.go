//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"regexp"
	"slices"

	"causeway/testbed/internal/benchgate"
)

// A meshPart is one group of measurements between clusters.
type meshPart struct {
	name    string
	measure func(context.Context, options, [sides]*bed) ([]figure, error)
}

// meshComparison runs the matching parts, and prints each one's figures as it ends.
func meshComparison(pattern *regexp.Regexp) (comparison, error) {
	// Each part would disturb those before it.
	parts := []meshPart{
		{"idle", measureIdle}, {"propagation", measurePropagation}, {"rates", measureRates},
		{"rollout", measureRollout}, {"deaths", measureDeaths},
	}
	parts = slices.DeleteFunc(parts, func(p meshPart) bool { return !pattern.MatchString(p.name) })
	if len(parts) == 0 {
		return nil, errors.New("-cells matches none of idle, propagation, rates, rollout and deaths")
	}
	return func(ctx context.Context, o options, beds [sides]*bed) error {
		fmt.Println("| Measurement | Causeway, unencrypted | ClusterMesh | Causeway, encrypted | Unencrypted / ClusterMesh | Target |")
		fmt.Println("|---|---|---|---|---|---|")
		var errs []error
		for _, p := range parts {
			log.Print("measuring: ", p.name)
			figures, err := p.measure(ctx, o, beds)
			for _, b := range beds {
				b.stopWorkers()
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", p.name, err))
			}
			for _, f := range figures {
				errs = append(errs, f.report(os.Stdout))
			}
		}
		return errors.Join(errs...)
	}, nil
}

// A figure is one row of the comparison with ClusterMesh.
type figure struct {
	name   string // with the unit
	values [sides]float64
	ratio  float64 // of Causeway to ClusterMesh
	note   string  // follows the ratio
}

func newFigure(name string, of func(side) float64) figure {
	return figure{name: name, values: [sides]float64{of(causeway), of(cilium), of(encrypted)}, ratio: of(causeway) / of(cilium)}
}

// meshGates has the recorded and intended ratios, by figure.
var meshGates = map[string]benchgate.Gate{
	"stream, Gbit/s":      {Recorded: 1.09, Target: 1.15, Tolerance: 0.15},
	"rr, k/s":             {Recorded: 1.15, Target: 1.15, Tolerance: 0.15},
	"connect, k/s":        {Recorded: 2.49, Target: 1.15, Tolerance: 0.15},
	"propagation p99, ms": {Recorded: 0.75, Target: 0.5, Tolerance: 1, LowerIsBetter: true},
}

// report prints a row. It fails if the ratio has regressed.
func (f figure) report(w io.Writer) error {
	gate := meshGates[f.name]
	verdict := ""
	if !gate.Met(f.ratio) {
		verdict = fmt.Sprint(gate.Target, " **missed**")
	} else if gate.Target != 0 {
		verdict = fmt.Sprint(gate.Target, " met")
	}

	ratio := fmt.Sprintf("%.3f", f.ratio)
	if f.values[cilium] == 0 {
		ratio = "–"
	}
	fmt.Fprintf(w, "| %s | %.4g | %.4g | %.4g | %s%s | %s |\n", f.name, f.values[causeway], f.values[cilium], f.values[encrypted], ratio, f.note, verdict)
	return gate.Regression(f.name, f.ratio)
}

func measureRates(ctx context.Context, o options, beds [sides]*bed) (figures []figure, err error) {
	results, err := measure(ctx, o, beds, []cell{{stream, meshScenario}, {roundTrips, meshScenario}, {connections, meshScenario}})
	for _, r := range results {
		unit := "k/s"
		scale := 1e-3
		if r.workload == stream {
			unit = "Gbit/s"
			scale = 8e-9
		}
		f := newFigure(string(r.workload)+", "+unit, func(s side) float64 {
			return scale * r.median(func(x round) float64 { return x[s].rate() }).Center
		})
		paired := r.rateRatio(cilium)
		f.ratio = paired.Center
		f.note = fmt.Sprintf(" (%.2f–%.2f)", paired.Lo, paired.Hi)
		figures = append(figures, f)
	}
	return figures, err
}
