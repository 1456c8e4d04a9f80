package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"text/tabwriter"
	"time"

	"causeway/internal/atomicfile"
)

// resultsFile lets a release run of several hours continue after an interruption.
const resultsFile = "release-results.json"

// A result is how a step of the release tier last ended.
type result struct {
	// Passed is false if the step failed or lacked a tool.
	Passed bool `json:"passed"`
	// Commit is empty if the checkout had uncommitted changes.
	Commit   string        `json:"commit"`
	Duration time.Duration `json:"duration"`
}

// results has the latest result of each step, by name.
type results map[string]result

func loadResults(file string) (results, error) {
	all := results{}
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return all, nil
	}
	if err != nil {
		return nil, err
	}

	if err := json.Unmarshal(text, &all); err != nil {
		return nil, fmt.Errorf("reading %s: %w; delete it to start again", file, err)
	}
	return all, nil
}

func (r results) save(file string) error {
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(file, text, 0o644)
}

// remaining returns the steps that have not passed at a commit.
func (r results) remaining(steps []step, commit string) []step {
	return filter(steps, func(s step) bool {
		last := r[s.name]
		return commit == "" || last.Commit != commit || !last.Passed
	})
}

func (r results) print(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "STEP\tPASSED\tCOMMIT\tDURATION")
	for _, name := range slices.Sorted(maps.Keys(r)) {
		last := r[name]
		fmt.Fprintf(w, "%s\t%t\t%.8s\t%s\n", name, last.Passed, last.Commit, last.Duration.Round(time.Second))
	}
	return w.Flush()
}

// cleanCommit returns the commit that is checked out, or "" if any file differs from it.
func cleanCommit() string {
	if changes, err := output("git", "status", "--porcelain"); err != nil || changes != "" {
		return ""
	}
	commit, _ := output("git", "rev-parse", "HEAD") // Without a commit, nothing is skipped.
	return commit
}
