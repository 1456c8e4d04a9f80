// Package benchgate decides whether a benchmark's result fails. A regression
// from the figure in docs/use/performance.md does. A missed target is only
// reported, because a benchmark that always fails would hide new regressions.
package benchgate

import (
	"fmt"
	"io"
)

// A Gate has the expectations for one figure. The zero Gate accepts any result.
type Gate struct {
	Recorded float64 // 0 if there is no recorded figure
	Target   float64 // 0 if there is no target
	// Tolerance is the fraction of Recorded by which a result may be worse. It covers the
	// variation between runs and machines. It is 0.1 for throughput, 0.15 for ratios to Cilium,
	// 0.25 for transit and the proxies' costs, and 1 for p99 latencies that depend on the
	// machine.
	Tolerance     float64
	LowerIsBetter bool
}

// Met reports whether a result meets the target.
func (g Gate) Met(result float64) bool { return g.Target == 0 || g.within(result, g.Target) }

// Regression returns an error if a result is beyond the tolerance.
func (g Gate) Regression(what string, result float64) error {
	limit := g.Recorded * (1 - g.Tolerance)
	if g.LowerIsBetter {
		limit = g.Recorded * (1 + g.Tolerance)
	}
	if g.Recorded == 0 || g.within(result, limit) {
		return nil
	}
	return fmt.Errorf("%s regressed to %.4g from the recorded %.4g (limit: %.4g)", what, result, g.Recorded, limit)
}

// Check prints a missed target, and returns an error for a regression.
func (g Gate) Check(w io.Writer, what string, result float64) error {
	if !g.Met(result) {
		fmt.Fprintf(w, "missed target: %s is %.4g, and the target is %.4g\n", what, result, g.Target)
	}
	return g.Regression(what, result)
}

// within is false for NaN.
func (g Gate) within(result, limit float64) bool {
	if g.LowerIsBetter {
		return result <= limit
	}
	return result >= limit
}
