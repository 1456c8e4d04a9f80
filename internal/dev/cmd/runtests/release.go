package main

import (
	"context"
	"fmt"
	"io"
	"slices"
)

// A stepRunner runs steps in order, and calls finished after each one.
type stepRunner func(ctx context.Context, steps []step, finished func(step, stepResult) error) error

func withInputs(tree *sources, steps []step) []step {
	for i, s := range steps {
		steps[i].inputs = tree.inputs(s)
	}
	return steps
}

// measureOnce leaves the tests that check targets to the area promises, if the run
// includes it. Steps keep their inputs, so an earlier full result stays valid.
func measureOnce(steps []step) []step {
	promises := slices.IndexFunc(steps, step.measures)
	if promises < 0 {
		return steps
	}
	for i, s := range steps {
		rest := filter(s.tests, func(t test) bool { return !slices.Contains(steps[promises].tests, t) })
		if i != promises && s.task == "" && len(rest) < len(s.tests) {
			steps[i].tests, steps[i].args, steps[i].delegates = rest, named(s.name, s.tier, s.race, rest).args, true
		}
	}
	return steps
}

// resume runs the steps that have not passed with their current inputs, or all
// with again. It saves each result at once, so an interrupted run loses one step.
func resume(ctx context.Context, w io.Writer, r *record, commit string, steps []step, again bool, run stepRunner) error {
	if again {
		for _, s := range steps {
			delete(r.Areas, s.area)
		}
	}
	left := filter(steps, func(s step) bool { return !r.done(s) })
	if done := len(steps) - len(left); done > 0 {
		fmt.Fprintf(w, "%d of %d steps have passed with the same inputs; AGAIN=true repeats them\n", done, len(steps))
	}
	defer r.print(w, steps)
	if len(left) == 0 {
		return nil
	}
	return run(ctx, left, func(s step, result stepResult) error {
		result.Inputs = s.inputs
		result.Delegated = s.delegates
		return r.add(s.area, commit, filter(steps, func(other step) bool { return other.area == s.area }), result)
	})
}
