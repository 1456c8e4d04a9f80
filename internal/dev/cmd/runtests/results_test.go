package main

import (
	"path/filepath"
	"slices"
	"testing"
)

func TestReleaseRunRepeatsWhatHasNotPassedAtItsCommit(t *testing.T) {
	file := filepath.Join(t.TempDir(), resultsFile)
	earlier := results{
		"passed": {Passed: true, Commit: "a"},
		"failed": {Commit: "a"},
		"edited": {Passed: true},
	}
	if err := earlier.save(file); err != nil {
		t.Fatal(err)
	}
	saved, err := loadResults(file)
	if err != nil {
		t.Fatal(err)
	}

	steps := []step{{name: "passed"}, {name: "failed"}, {name: "edited"}, {name: "new"}}
	all := []string{"passed", "failed", "edited", "new"}
	for commit, want := range map[string][]string{"a": all[1:], "b": all, "": all} {
		var got []string
		for _, s := range saved.remaining(steps, commit) {
			got = append(got, s.name)
		}
		if !slices.Equal(got, want) {
			t.Errorf("at commit %q it runs %q, want %q", commit, got, want)
		}
	}
}
