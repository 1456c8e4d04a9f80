package main

import (
	"context"
	"fmt"
	"io"
	"slices"
)

// A stepRunner runs steps in order, and calls finished after each one.
type stepRunner func(ctx context.Context, steps []step, finished func(step, stepResult) error) error

// resume runs the steps that have not passed on this source, or all with again.
// It saves each result at once, so that an interrupted run loses one step.
func resume(ctx context.Context, w io.Writer, r *record, commit string, steps []step, again bool, run stepRunner) error {
	var areas []string
	total := map[string]int{}
	for _, s := range steps {
		areas = append(areas, s.area)
		total[s.area]++
	}
	if again {
		for _, area := range areas {
			delete(r.Areas, area)
		}
	}
	left := filter(steps, func(s step) bool { return !r.done(s, commit) })
	if done := len(steps) - len(left); done > 0 {
		fmt.Fprintf(w, "%d of %d steps have passed on %s already; AGAIN=true repeats them\n", done, len(steps), commit)
	}
	defer r.print(w, slices.Compact(areas), commit)
	if len(left) == 0 {
		return nil
	}
	return run(ctx, left, func(s step, result stepResult) error { return r.add(s.area, commit, total[s.area], result) })
}
