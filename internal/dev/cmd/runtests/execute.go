package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"causeway/internal/buildflags"
	"causeway/internal/dev/testenv"
)

type runner struct {
	results   string // directory
	gotestsum string // path, so that it also runs in other modules
	report    report
}

// execute runs all steps, also after one has failed, and prints the report. It
// calls ended, if that is not nil, for each step that was not interrupted.
func execute(ctx context.Context, steps []step, ended func(step, result) error) (err error) {
	var r runner
	var finish func(failed bool)
	if r.results, finish, err = resultsDirectory(); err != nil {
		return fmt.Errorf("creating the directory for results: %w", err)
	}
	// An interruption is no failure, but must not lose the logs of an earlier one.
	stepFailed := false
	defer func() { finish(stepFailed || (err != nil && ctx.Err() == nil)) }()

	if r.gotestsum, err = buildGotestsum(); err != nil {
		return err
	}

	var failures []error
	for i, s := range steps {
		fmt.Printf("=== [%d/%d] %s\n", i+1, len(steps), s.name)
		began := time.Now()
		unmet := r.report.countUnmet()
		err := r.run(ctx, s)
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", s.name, err))
		}
		if ctx.Err() != nil {
			return errors.New("interrupted")
		}
		stepFailed = stepFailed || err != nil

		fmt.Printf("--- %s: %.0f s\n", s.name, time.Since(began).Seconds())
		if ended != nil {
			passed := err == nil && r.report.countUnmet() == unmet
			failures = append(failures, ended(s, result{Passed: passed, Duration: time.Since(began)}))
		}
	}

	r.report.print(os.Stdout)
	if testenv.InCI() && len(r.report.unmet) > 0 {
		failures = append(failures, errors.New("with CI=true, tests may be skipped only for their tier, a kernel feature or the race detector"))
	}
	return errors.Join(failures...)
}

// resultsDirectory returns the directory for a run's output and logs. finish removes a
// temporary one, unless the run has failed: a rare failure may not happen again.
func resultsDirectory() (dir string, finish func(failed bool), err error) {
	keep := os.Getenv("KEEP")
	if keep == "" {
		dir, err = os.MkdirTemp("", "causeway-test")
	} else if dir, err = filepath.Abs(keep); err == nil {
		err = os.MkdirAll(dir, 0o700)
	}

	finish = func(failed bool) {
		switch {
		case failed:
			fmt.Println("The tests' output and the logs of failed test-beds are in", dir)
		case keep == "":
			os.RemoveAll(dir)
		}
	}
	return dir, finish, err
}

// buildGotestsum uses "go run", because "go tool" ignores the build flags in GOFLAGS, and
// would compile the standard library again.
func buildGotestsum() (path string, err error) {
	defer showProgress(func() string { return "building gotestsum" })()

	// Only once it is in Go's cache does it have a path that lasts.
	for range 2 {
		if path, err = output("go", "run", "-exec", "echo", "gotest.tools/gotestsum"); err != nil {
			break
		}
	}
	return path, err
}

func (r *runner) run(ctx context.Context, s step) error {
	if s.task != "" {
		return command(ctx, "go", "tool", "task", s.task).Run()
	}
	events := filepath.Join(r.results, strings.Join(words.FindAllString(s.name, 8), "-")+".json")
	timeout := "-timeout=1h"
	if s.area != "" {
		timeout = "-timeout=4h" // install starts dozens of Kubernetes test-beds
	}
	// The lint task runs vet.
	args := []string{
		"--format=pkgname", "--hide-summary=skipped", "--jsonfile", events, "--", "-vet=off", timeout,
	}
	if !s.cached || os.Getenv("NOCACHE") != "" {
		args = append(args, "-count=1")
	}
	env := s.env
	if s.race && hasRaceDetector() {
		// These builds share nothing with the others, so they can have Envoy's validators.
		args = append(args, "-race", "-tags=")
		env = slices.Concat(env, []string{"CGO_ENABLED=1"})
	} else if s.race {
		r.report.skip("the race detector", testenv.SkipPackage+"gcc libc6-dev")
	}
	cmd := command(ctx, r.gotestsum, append(args, s.args...)...)
	cmd.Dir = s.module
	cmd.Env = slices.Concat(os.Environ(), env, []string{
		testenv.TierVariable + "=" + string(s.tier),
		testenv.MachineVariable + "=" + machine(),
		"RESULTS=" + r.results,
		"RAPID_SEED=" + cmp.Or(os.Getenv("RAPID_SEED"), "1"),
		"GORACE=atexit_sleep_ms=0",
	})
	if s.measures() {
		cmd.Env = append(cmd.Env, "GOFLAGS="+buildflags.Without(os.Getenv("GOFLAGS")))
	} else {
		cmd.Env = append(cmd.Env, "GOGC=400") // memory is cheaper than CPU here
	}
	stop := showProgress((&progress{path: events}).status)
	failed := cmd.Run()
	stop()
	file, err := os.Open(events)
	if err != nil {
		return errors.Join(failed, err)
	}
	defer file.Close()
	// A package that crashed has many tests without a result, which is no news.
	return cmp.Or(failed, r.report.read(file, s))
}

var words = regexp.MustCompile(`\w{1,24}`)

// command runs in a process group, so that a signal reaches the test binaries.
func command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	cmd.WaitDelay = time.Minute
	return cmd
}

// hasRaceDetector looks for the C compiler that the race detector needs.
// CGO_ENABLED does not tell, because CI turns cgo off for its other builds.
func hasRaceDetector() bool {
	compiler, _ := output("go", "env", "CC")
	program, _, _ := strings.Cut(compiler, " ")
	_, err := exec.LookPath(program)
	return err == nil
}

func output(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", cmd, err)
	}
	return strings.TrimSpace(string(out)), nil
}
