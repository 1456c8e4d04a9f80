package matrix

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"causeway/internal/version"
)

// ResultsFile is the path of the recorded results in the repository.
const ResultsFile = "testbed/internal/matrix/results.txt"

// Cell is a check in a mode.
type Cell struct{ Check, Mode string }

// Results has the last run of each cell, if the cell passed in it.
type Results map[Cell]Run

const resultsHeading = "# MODE VERSION COMMIT DATE, and the checks that passed in that run.\n" +
	"# Written only by: go tool task test:matrix RECORD=true\n"

var resultsRow = regexp.MustCompile(`^(\S+) (\d+\.\d+\.\d+) ([0-9a-f]{12,40}) (\d{4}-\d\d-\d\d) (\S.*)$`)

// ParseResults reads the rows of the current version. Those of an earlier one say
// nothing about this code, so their cells are untested.
func ParseResults(text string) (Results, error) {
	results := Results{}
	for number, line := range strings.Split(text, "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		row := resultsRow.FindStringSubmatch(line)
		if row == nil {
			return nil, fmt.Errorf("%s:%d: the row names no version, commit and date: delete it, and run its mode",
				ResultsFile, number+1)
		}

		run := Run{Version: row[2], Commit: row[3], Date: row[4]}
		if run.Version != version.Number {
			continue
		}
		for check := range strings.FieldsSeq(row[5]) {
			results[Cell{Check: check, Mode: row[1]}] = run
		}
	}
	return results, nil
}

// Record notes the outcome of a cell in a run.
func (r Results) Record(c Cell, run Run, passed bool) {
	if passed {
		r[c] = run
	} else {
		delete(r, c)
	}
}

// String is the inverse of ParseResults, less the cells that no longer exist.
func (r Results) String() string {
	var text strings.Builder
	text.WriteString(resultsHeading)
	for _, mode := range Modes {
		for _, run := range r.runs(mode.Name) {
			row := []string{mode.Name, run.Version, run.Commit, run.Date}
			for _, check := range Checks {
				if r[Cell{check.Name, mode.Name}] == run {
					row = append(row, check.Name)
				}
			}
			text.WriteString(strings.Join(row, " ") + "\n")
		}
	}
	return text.String()
}

// runs returns those in which a mode's cells have passed, in the order of the checks.
func (r Results) runs(mode string) []Run {
	var all []Run
	for _, check := range Checks {
		run, passed := r[Cell{check.Name, mode}]
		if passed && !slices.Contains(all, run) {
			all = append(all, run)
		}
	}
	return all
}
