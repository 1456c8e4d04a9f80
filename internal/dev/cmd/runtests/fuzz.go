package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// fuzz runs each fuzz target in turn, and continues after a failure.
func fuzz(ctx context.Context, tests []test, args []string) error {
	flags := flag.NewFlagSet("fuzz", flag.ContinueOnError)
	duration := flags.Duration("time", 30*time.Second, "duration of each target")
	var selected regexp.Regexp
	flags.TextVar(&selected, "run", regexp.MustCompile(""), "regular expression for DIRECTORY/TARGET")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *duration <= 0 {
		return fmt.Errorf("the duration %s is not positive", *duration)
	}
	cache, err := exec.CommandContext(ctx, "go", "env", "GOCACHE").Output()
	if err != nil {
		return fmt.Errorf("go env: %w", err)
	}
	temp, err := os.MkdirTemp("", "causeway-fuzz")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)
	f := fuzzer{binary: filepath.Join(temp, "fuzz.test"), cache: strings.TrimSpace(string(cache)), duration: *duration}
	passed := 0
	failed := []string{}
	for _, t := range tests {
		name := t.dir + "/" + t.name
		if !strings.HasPrefix(t.name, "Fuzz") || !selected.MatchString(name) {
			continue
		}
		output, err := f.run(ctx, t)
		if ctx.Err() != nil {
			break
		}
		if count := executions(output); err == nil && count != "" {
			passed++
			fmt.Printf("ok    %s: %s executions\n", name, count)
		} else {
			failed = append(failed, name)
			if err == nil {
				fmt.Printf("FAIL  %s: it was skipped, or had no time for more than its seeds\n%s", name, output)
			} else {
				fmt.Printf("FAIL  %s: %v\n%s", name, err, output)
			}
		}
	}
	fmt.Printf("fuzz targets: %d passed, %d failed\n", passed, len(failed))
	switch {
	case len(failed) > 0:
		return fmt.Errorf("failed: %s", strings.Join(failed, ", "))
	case passed == 0 && ctx.Err() == nil:
		return fmt.Errorf("no fuzz target matches %q", &selected)
	}
	return ctx.Err()
}

// A fuzzer builds its own test binaries, to instrument only Causeway's code:
// go test -fuzz would recompile every dependency, and chase their coverage.
type fuzzer struct {
	binary, cache string
	duration      time.Duration
	built         string // the directory of binary's package
}

func (f *fuzzer) run(ctx context.Context, t test) (output []byte, err error) {
	command := func(name string, args ...string) ([]byte, error) {
		cmd := exec.CommandContext(ctx, name, args...)
		cmd.Dir = t.dir
		cmd.WaitDelay = 10 * time.Second
		cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // It stops its workers.
		return cmd.CombinedOutput()
	}
	if f.built != t.dir {
		output, err = command("go", "test", "-c", "-vet=off", "-ldflags=-s", "-gcflags=causeway/...=-d=libfuzzer", "-o", f.binary)
		if err != nil {
			return output, err
		}
		f.built = t.dir
	}
	// By default, minimizing one input with new coverage may take a minute.
	return command(f.binary, "-test.run=^$", "-test.fuzz=^"+t.name+"$", "-test.fuzztime="+f.duration.String(),
		"-test.fuzzminimizetime=10x", "-test.fuzzcachedir="+filepath.Join(f.cache, "fuzz", "causeway", t.dir))
}

// guidedProgress matches only if coverage guides the fuzzer.
var guidedProgress = regexp.MustCompile(`(?s).*execs: (\d+) \S+ new interesting`)

// executions returns the last count in a fuzzer's output, or "".
func executions(output []byte) string {
	if m := guidedProgress.FindSubmatch(output); m != nil {
		return string(m[1])
	}
	return ""
}
