package main

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/internal/buildflags"
)

func TestOnlyTwoTasksBypassTask(t *testing.T) {
	for command, want := range map[string][]string{
		"demo":              {"demo"},
		"demo -- --ui":      {"demo", "--ui"},
		"test --":           {"test"},
		"test -- ./lb":      {"test", "./lb"},
		"test --summary":    {""},
		"test:merge":        {""},
		"demo lint":         {""},
		"image -- -push it": {""},
		"":                  {""},
	} {
		name, args := ownTask(strings.Fields(command))
		if got := append([]string{name}, args...); !slices.Equal(got, want) {
			t.Errorf("task %s runs %q, want %q", command, got, want)
		}
	}
}

func TestReleasesAndBenchmarksKeepTheirFlags(t *testing.T) {
	for task, want := range map[string]bool{
		"release": true, "image": true, "bench:l7": true, "soak:mesh": true, "test:release": false, "lint": false,
	} {
		if needsReleaseFlags(task) != want {
			t.Errorf("%s needs release flags: got %t", task, !want)
		}
	}

	// Tasks call each other, so the flags are added more than once.
	const own = "-mod=mod -tags=client"
	twice := buildflags.With(buildflags.With(own))
	if twice != buildflags.Development()+" "+own || buildflags.Without(twice) != own {
		t.Errorf("GOFLAGS has become %s", twice)
	}
}

func TestOtherMachinesAreToldWhatWorks(t *testing.T) {
	for _, c := range []struct {
		machine
		demo, tests string
		testsRun    bool
	}{
		{machine{"linux", true}, "", "", true},
		{machine{"linux", false}, "sudo", "only the logic", true},
		{machine{"darwin", true}, "docs/use/tutorial.md", portableTests, false},
	} {
		err := c.checkDemo()
		if (err == nil) != (c.demo == "") || (err != nil && !strings.Contains(err.Error(), c.demo)) {
			t.Errorf("%+v: the demo says %v, want %q", c.machine, err, c.demo)
		}

		said, err := c.checkTests()
		if err != nil {
			said = err.Error()
		}
		if (err == nil) != c.testsRun || !strings.Contains(said, c.tests) {
			t.Errorf("%+v: the tests say %q (%v), want %q", c.machine, said, err, c.tests)
		}
	}
}

func TestCompilerErrorsAreShown(t *testing.T) {
	const failure = "# causeway/lb\nlb/lb.go:3:1: undefined: x\n\thave (int)\n"
	output := "go: downloading example.com/a v1.0.0\nfmt\ncauseway/lb\n" + failure

	var problems strings.Builder
	var compiled atomic.Int64
	countPackages(strings.NewReader(output), &problems, &compiled)
	if compiled.Load() != 2 || problems.String() != failure {
		t.Errorf("counted %d packages, and showed:\n%s", compiled.Load(), &problems)
	}
}
