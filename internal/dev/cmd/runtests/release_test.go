package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
)

func TestReleaseRunResumes(t *testing.T) {
	path := filepath.Join(t.TempDir(), recordFile)
	steps := []step{{name: "a1", area: "a"}, {name: "a2", area: "a"}, {name: "b1", area: "b"}}
	for _, c := range []struct {
		name, commit         string
		again                bool
		stopAt, fails, lacks string // names of steps
		changed              []int  // steps with new inputs
		ran                  []string
		printed              []string
	}{
		{name: "interrupted", commit: "c1", stopAt: "a2", ran: []string{"a1"},
			printed: []string{`a +incomplete +c1 +1m0s`, `b +never run`}},
		{name: "resumed", commit: "c1", fails: "b1", ran: []string{"a2", "b1"},
			printed: []string{`1 of 3 steps have passed`, `a +passed +c1 +2m0s`, `b +failed +c1`}},
		{name: "a failed step is repeated", commit: "c1", lacks: "b1", ran: []string{"b1"},
			printed: []string{`b +incomplete +c1 +1m0s`}},
		{name: "so is one that skipped tests", commit: "c1", ran: []string{"b1"}, printed: []string{`b +passed`}},
		{name: "nothing is left", commit: "c1", printed: []string{`a +passed`, `missed target: a1: 2ms, claimed 1ms`}},
		{name: "again", commit: "c1", again: true, ran: []string{"a1", "a2", "b1"}},
		{name: "an unrelated commit", commit: "c2", printed: []string{`a +passed +c1 +2m0s`}},
		{name: "new inputs of one step", commit: "c3", changed: []int{1}, ran: []string{"a2"},
			printed: []string{`a +passed +c3 +2m0s`}},
		{name: "new inputs of all", commit: "c4", changed: []int{0, 1, 2}, stopAt: "a2", ran: []string{"a1"},
			printed: []string{`a +incomplete +c4 +1m0s`, `b +passed +c1 \(not current\)`}},
	} {
		r, err := loadRecord(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, i := range c.changed {
			steps[i].inputs = c.commit
		}
		var ran []string
		run := func(_ context.Context, steps []step, finished func(step, stepResult) error) error {
			for _, s := range steps {
				if s.name == c.stopAt {
					return errors.New("interrupted")
				}
				ran = append(ran, s.name)
				result := stepResult{Name: s.name, Passed: s.name != c.fails, Seconds: 60}
				result.Missed = missedTargets([]string{s.name + "\t1ms\t2ms\tMISSED", "other\t1s\t1ms\tkept"})
				if s.name == c.lacks {
					result.Skipped = 1
				}
				if err := finished(s, result); err != nil {
					t.Fatal(err)
				}
			}
			return nil
		}
		var out strings.Builder
		err = resume(t.Context(), &out, r, c.commit, steps, c.again, run)
		if !slices.Equal(ran, c.ran) || (err != nil) != (c.stopAt != "") {
			t.Errorf("%s: ran %q (%v), want %q", c.name, ran, err, c.ran)
		}
		for _, want := range c.printed {
			if !regexp.MustCompile(want).MatchString(out.String()) || strings.Contains(out.String(), "other:") {
				t.Errorf("%s: want %q, and no target that was kept:\n%s", c.name, want, &out)
			}
		}
	}
}

func TestMeasuredTestRunsOnce(t *testing.T) {
	plain := test{module: ".", dir: e2e, name: "TestPlain", tier: testenv.TierRelease, area: testenv.Mesh}
	timed := plain
	timed.name = "TestTimed"
	timed.measures = true
	r, err := loadRecord(filepath.Join(t.TempDir(), recordFile))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ areas, want string }{
		{"mesh promises", "-run=^(TestPlain)$ -run=^(TestTimed)$"},
		{"mesh promises", ""},
		{"mesh", "-run=^(TestPlain|TestTimed)$"}, // The partial result is not enough.
		{"mesh promises", ""},
	} {
		steps, err := releaseSteps([]test{plain, timed}, strings.Fields(c.areas))
		if err != nil {
			t.Fatal(err)
		}
		var ran []string
		run := func(_ context.Context, steps []step, finished func(step, stepResult) error) (err error) {
			for _, s := range steps {
				ran = append(ran, filter(s.args, func(a string) bool { return strings.HasPrefix(a, "-run=") })...)
				err = errors.Join(err, finished(s, stepResult{Name: s.name, Passed: true}))
			}
			return err
		}
		err = resume(t.Context(), t.Output(), r, "c1", measureOnce(withInputs(&sources{}, steps)), false, run)
		if got := strings.Join(ran, " "); err != nil || got != c.want {
			t.Errorf("%s: ran %q (%v), want %q", c.areas, got, err, c.want)
		}
	}
}

func TestDamagedRecordIsRejected(t *testing.T) {
	path := filepath.Join(t.TempDir(), recordFile)
	if err := os.WriteFile(path, []byte(`{"areas":`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := loadRecord(path); err == nil || !strings.Contains(err.Error(), "delete it") {
		t.Errorf("got %v", err)
	}
}
