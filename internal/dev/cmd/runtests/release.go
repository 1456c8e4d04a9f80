package main

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
)

// release runs the areas that the arguments name, or all of them.
func release(ctx context.Context, tests []test, args []string) error {
	flags := flag.NewFlagSet("release", flag.ContinueOnError)
	base := baseFlag(flags)
	again := flags.Bool("again", false, "repeat the steps that have passed at this commit")
	if err := flags.Parse(args); err != nil {
		return err
	}

	names := strings.Fields(strings.ReplaceAll(strings.Join(flags.Args(), " "), ",", " "))
	switch {
	case len(names) == 0:
		names = areaNames()
	case slices.Equal(names, []string{"changed"}):
		files, err := changedFiles(*base)
		if err != nil {
			return err
		}
		dependencies, err := listPackages(allDependencies)
		if err != nil {
			return err
		}
		names = affectedAreas(dependencies, tests, files)
		fmt.Println("affected areas:", names)
	}

	steps, err := releaseSteps(tests, names)
	if err != nil || len(steps) == 0 {
		return err
	}
	return resume(ctx, measureOnce(steps), *again)
}

// resume runs the steps that have not passed at this commit, and saves each result.
func resume(ctx context.Context, steps []step, again bool) error {
	saved, err := loadResults(resultsFile)
	if err != nil {
		return err
	}

	commit := cleanCommit()
	if !again {
		remaining := saved.remaining(steps, commit)
		fmt.Printf("%d of %d steps have already passed at this commit\n", len(steps)-len(remaining), len(steps))
		steps = remaining
	}

	return execute(ctx, steps, func(s step, last result) error {
		last.Commit = commit
		saved[s.name] = last
		return saved.save(resultsFile)
	})
}

// measureOnce leaves the tests that check targets to the area promises, if the run
// includes it.
func measureOnce(steps []step) (kept []step) {
	promises := slices.IndexFunc(steps, step.measures)
	if promises < 0 {
		return steps
	}

	for i, s := range steps {
		rest := filter(s.tests, func(t test) bool { return !slices.Contains(steps[promises].tests, t) })
		if i != promises && s.task == "" && len(rest) < len(s.tests) {
			if len(rest) == 0 {
				continue
			}
			s.tests = rest
			s.args = named(s.name, s.tier, s.race, rest).args
		}
		kept = append(kept, s)
	}
	return kept
}
