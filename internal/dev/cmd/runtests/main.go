// Command runtests runs a tier of tests, one step after another, and reports
// what was skipped. The tasks in Taskfile.yml call it from the module's root:
//
//	runtests core [go test arguments]
//	runtests default [go test arguments]
//	runtests merge
//	runtests release [-base REVISION] [-again] [AREA[,AREA]...]
//	runtests results
//	runtests quick [-base REVISION] [-importers few|all]
//	runtests promises
//	runtests fuzz [-time DURATION] [-run REGEXP]
//	runtests list
//
// A run that fails keeps the output of go test -json and the logs of failed
// test-beds, and prints where. KEEP=DIRECTORY keeps them there, also on success.
// With NOCACHE=1 it reuses no results from Go's test cache.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"text/tabwriter"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "runtests:", err)
		os.Exit(1)
	}
}

var errUsage = errors.New("usage: runtests core|default|merge|release|results|quick|promises|fuzz|list")

func run(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return errUsage
	}
	tests, err := inventory(os.DirFS("."))
	if err != nil {
		return err
	}
	switch args[0] {
	case "list":
		return list(tests)
	case "fuzz":
		return fuzz(ctx, tests, args[1:])
	case "release":
		return release(ctx, tests, args[1:])
	case "results":
		saved, err := loadResults(resultsFile)
		if err != nil {
			return err
		}
		return saved.print(os.Stdout)
	}
	steps, err := choose(tests, args[0], args[1:])
	if err != nil || len(steps) == 0 {
		return err
	}
	return execute(ctx, steps, nil)
}

func baseFlag(flags *flag.FlagSet) *string {
	return flags.String("base", "", "revision to compare with (default: origin/main, or main)")
}

func choose(tests []test, command string, args []string) ([]step, error) {
	if (command == "core" || command == "default") && len(args) > 0 {
		return []step{customStep(args)}, nil
	}
	flags := flag.NewFlagSet(command, flag.ContinueOnError)
	base := baseFlag(flags)
	importers := flags.String("importers", "few", "test the importers of a change: few or all")
	if err := flags.Parse(args); err != nil {
		return nil, err
	}
	switch command {
	case "core":
		return coreSteps(tests), nil
	case "default":
		return slices.Concat(coreSteps(tests), defaultSteps(tests)), nil
	case "merge": // all that CI runs after the README's tests
		return slices.Concat(defaultSteps(tests), mergeSteps(tests)), nil
	case "promises":
		return []step{promisesStep("promises", tests, holdPromises)}, nil
	case "quick":
		return quickSteps(*base, *importers == "all")
	}
	return nil, errUsage
}

// list prints each test with the first step that runs it.
func list(tests []test) error {
	first := firstSteps(tests)
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	for _, t := range tests {
		fmt.Fprintf(w, "%s\t%s\t%s\n", t.dir, t.name, first[t])
	}
	return w.Flush()
}
