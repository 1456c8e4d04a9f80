package main

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"causeway/internal/atomicfile"
)

// recordFile has the latest result of each release area. Git ignores it.
const recordFile = "release-results.json"

// A record lets a release run, which takes hours, resume where it stopped.
type record struct {
	path  string
	Areas map[string]*areaResult `json:"areas"`
}

type areaResult struct {
	// Commit names the source of the latest step; see currentSource.
	Commit string `json:"commit"`
	// Result is passed, failed or incomplete.
	Result  string       `json:"result"`
	Seconds float64      `json:"seconds"`
	At      time.Time    `json:"at"`
	Steps   []stepResult `json:"steps"`
}

type stepResult struct {
	Name    string  `json:"name"`
	Passed  bool    `json:"passed"`
	Seconds float64 `json:"seconds"`
	// Inputs is the digest for which the result is valid.
	Inputs string `json:"inputs"`
	// Delegated means that some tests were left to the area promises.
	Delegated bool `json:"delegated,omitempty"`
	// Missed lists the numeric targets that were missed, which is no failure.
	Missed []string `json:"missed,omitempty"`
	// Skipped counts the tests that lacked root or a tool.
	Skipped int `json:"skipped,omitempty"`
}

// complete reports whether repeating the step would add nothing.
func (s stepResult) complete() bool { return s.Passed && s.Skipped == 0 }

func (s stepResult) validFor(st step) bool {
	return s.Name == st.name && s.Inputs == st.inputs && (st.delegates || !s.Delegated)
}

func loadRecord(path string) (*record, error) {
	r := &record{path: path}
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, r)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("reading %s: %w; delete it to start over", path, err)
	}
	if r.Areas == nil {
		r.Areas = map[string]*areaResult{}
	}
	return r, nil
}

// done reports whether a step has already passed with its current inputs.
func (r *record) done(s step) bool {
	a := r.Areas[s.area]
	return a != nil && slices.ContainsFunc(a.Steps, func(old stepResult) bool { return old.validFor(s) && old.complete() })
}

// current returns the results that are valid for one of the steps.
func (a *areaResult) current(steps []step) []stepResult {
	return filter(a.Steps, func(old stepResult) bool { return slices.ContainsFunc(steps, old.validFor) })
}

// add saves the result of one of an area's steps, and drops its outdated ones.
func (r *record) add(area, commit string, steps []step, result stepResult) error {
	a := r.Areas[area]
	if a == nil {
		a = &areaResult{}
		r.Areas[area] = a
	}
	a.Commit = commit
	a.Steps = append(filter(a.current(steps), func(old stepResult) bool { return old.Name != result.Name }), result)
	a.At = time.Now().UTC().Truncate(time.Second)
	a.Seconds = 0
	for _, s := range a.Steps {
		a.Seconds += s.Seconds
	}
	switch {
	case slices.ContainsFunc(a.Steps, func(s stepResult) bool { return !s.Passed }):
		a.Result = "failed"
	case len(filter(a.Steps, stepResult.complete)) < len(steps):
		a.Result = "incomplete"
	default:
		a.Result = "passed"
	}
	data, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(r.path, append(data, '\n'), 0o644)
}

// print lists the latest result of the steps' areas, and their missed targets.
func (r *record) print(w io.Writer, steps []step) {
	var areas []string
	pending := map[string]bool{}
	for _, s := range steps {
		areas = append(areas, s.area)
		pending[s.area] = pending[s.area] || !r.done(s)
	}
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "AREA\tRESULT\tCOMMIT\tDURATION\tFINISHED")
	var missed []string
	for _, area := range slices.Compact(areas) {
		a := r.Areas[area]
		if a == nil {
			fmt.Fprintf(table, "%s\tnever run\t-\t-\t-\n", area)
			continue
		}
		tested := a.Commit
		if len(a.current(steps)) < len(a.Steps) || (a.Result == "passed" && pending[area]) {
			tested += " (not current)"
		}
		result := a.Result
		if slices.ContainsFunc(a.Steps, func(s stepResult) bool { return s.Delegated }) {
			result += " (also see promises)"
		}
		took := time.Duration(a.Seconds * float64(time.Second)).Round(time.Second)
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", area, result, tested, took, a.At.Format(time.RFC3339))
		for _, s := range a.Steps {
			missed = append(missed, s.Missed...)
		}
	}
	table.Flush()
	for _, target := range missed {
		fmt.Fprintln(w, "missed target:", target)
	}
}

// currentSource returns the commit that is checked out. If there are uncommitted
// changes, it appends a digest of them.
func currentSource() (string, error) {
	commit, err := output("git", "rev-parse", "--short=12", "HEAD")
	if err != nil {
		return "", fmt.Errorf("the release tier needs a git clone: %w", err)
	}
	files, err := filesChangedSince("HEAD")
	if err != nil || len(files) == 0 {
		return commit, err
	}
	sum := sha256.New()
	for _, file := range files {
		content, err := os.ReadFile(file)
		fmt.Fprintf(sum, "%q %t %x\n", file, err == nil, sha256.Sum256(content))
	}
	return fmt.Sprintf("%s+%x", commit, sum.Sum(nil)[:4]), nil
}

// missedTargets returns the rows of the report's table that were missed.
func missedTargets(rows []string) (missed []string) {
	for _, row := range rows {
		if f := strings.Split(row, "\t"); len(f) == 4 && f[3] == "MISSED" {
			missed = append(missed, fmt.Sprintf("%s: %s, claimed %s", f[0], f[2], f[1]))
		}
	}
	return missed
}
