package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"

	"causeway/internal/dev/testenv"
)

// An event is a line of go test -json.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

// A report sums up the results of all steps.
type report struct {
	passed, failed, skipped int
	// Skipped tests by reason. Those in unmet fail a CI run.
	unmet, excused map[string][]string
	slow           []event
	promises       []string
}

var logLine = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)

// read adds the results of a step. It returns an error for the step's tests
// that neither ran nor gave a reason of their own for skipping.
func (r *report) read(events io.Reader, s step) error {
	logged := map[string]string{}
	done := map[string]bool{}
	lines := bufio.NewScanner(events)
	lines.Buffer(nil, 1<<24)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil || e.Test == "" {
			continue
		}
		id := e.Package + " " + e.Test
		switch e.Action {
		case "output":
			if m := logLine.FindStringSubmatch(e.Output); m != nil {
				logged[id] = m[1]
				if row, ok := strings.CutPrefix(m[1], "PROMISE\t"); ok && s.measures() {
					r.promises = append(r.promises, row)
				}
			}
		case "skip":
			other := strings.HasPrefix(logged[id], testenv.SkipTier)
			// The source does not show which tests need root through a helper.
			done[id] = !other || s.tier == testenv.TierUnit
			if !other {
				r.skip(strings.TrimPrefix(id, "causeway/"), logged[id])
			}
		case "pass":
			r.passed++
			done[id] = true
			if e.Elapsed >= 15 && !strings.Contains(e.Test, "/") {
				r.slow = append(r.slow, e)
			}
		case "fail":
			r.failed++
			done[id] = true
		}
	}
	var lost []string
	for _, t := range s.tests {
		if id := path.Join("causeway", t.dir) + " " + t.name; !done[id] {
			lost = append(lost, id)
		}
	}
	if lines.Err() == nil && len(lost) > 0 {
		return fmt.Errorf("these tests did not run in their tier: %s", strings.Join(lost, ", "))
	}
	return lines.Err()
}

func (r *report) skip(name, reason string) {
	group := &r.unmet
	if strings.HasPrefix(reason, testenv.SkipKernel) || strings.HasPrefix(reason, testenv.SkipRace) {
		group = &r.excused
	}
	if *group == nil {
		*group = map[string][]string{}
	}
	(*group)[reason] = append((*group)[reason], name)
	r.skipped++
}

func (r *report) print(w io.Writer) {
	slices.SortFunc(r.slow, func(a, b event) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	for _, e := range r.slow[:min(10, len(r.slow))] {
		fmt.Fprintf(w, "slow: %4.0f s  %s %s\n", e.Elapsed, e.Package, e.Test)
	}
	if len(r.promises) > 0 {
		table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
		fmt.Fprintf(table, "TARGET\tCLAIMED\tMEASURED\t\n%s\n", strings.Join(r.promises, "\n"))
		table.Flush()
	}
	var install []string
	for _, group := range []map[string][]string{r.excused, r.unmet} {
		for _, reason := range slices.Sorted(maps.Keys(group)) {
			fmt.Fprintf(w, "SKIPPED, %s:\n  %s\n", cmp.Or(reason, "without a reason"), strings.Join(group[reason], "\n  "))
			if names, ok := strings.CutPrefix(reason, testenv.SkipPackage); ok {
				install = append(install, strings.Fields(names)...)
			}
		}
	}
	if n := len(r.unmet[testenv.SkipRoot]); n > 0 {
		fmt.Fprintf(w, "To enable %d skipped tests, run as root.\n", n)
	}
	slices.Sort(install)
	if len(install) > 0 {
		fmt.Fprintln(w, "To enable the skipped tests: apt-get install --no-install-recommends", strings.Join(slices.Compact(install), " "))
	}
	fmt.Fprintf(w, "%d passed, %d failed, %d skipped\n", r.passed, r.failed, r.skipped)
}

// countUnmet returns how many tests were skipped because the machine lacks something.
func (r *report) countUnmet() (n int) {
	for _, tests := range r.unmet {
		n += len(tests)
	}
	return n
}
