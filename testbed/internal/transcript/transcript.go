// Package transcript reads the commands and output that the manual's pages show,
// for the tests that type them.
package transcript

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Step is a command after a "$" prompt, with the lines that follow it.
type Step struct {
	Command string
	Output  []string
}

var (
	fencedBlock = regexp.MustCompile("(?ms)^```\\w*\n(.*?)^```$")
	query       = regexp.MustCompile(
		`(requests|grpc)\.sh|curl |testbed load |describe service |get peerings|'(SHOW|TABLE) |` +
			`clustermesh (status|events|observe|troubleshoot|service (list|exposed)|policy|peers (west )?--)`)
	failure    = regexp.MustCompile(`^(curl: \(28\)|psql: error:|ERROR: |cause:|\S+: problems$)`)
	roughCount = regexp.MustCompile(`~\d+`)
)

// Steps returns the steps in the fenced blocks of a Markdown text.
func Steps(text string) []Step {
	var steps []Step
	for _, block := range fencedBlock.FindAllStringSubmatch(text, -1) {
		for _, prompted := range strings.Split("\n"+block[1], "\n$ ")[1:] {
			lines := strings.Split(strings.TrimSpace(prompted), "\n")
			steps = append(steps, Step{Command: lines[0], Output: lines[1:]})
		}
	}
	return steps
}

// Repeatable reports whether the command only reads, so that a reader would
// repeat it until a change has propagated.
func (s Step) Repeatable() bool {
	return query.MatchString(s.Command)
}

// Fails reports whether the page shows the command exiting with an error.
func (s Step) Fails() bool {
	return slices.ContainsFunc(s.Output, failure.MatchString)
}

// Match looks for each of a page's lines in a text. Spacing may differ, "…"
// is any text, and "~50" is a count within 15 of that.
func Match(text string, lines []string) (err error) {
	for _, line := range lines {
		pattern := strings.Join(strings.Fields(regexp.QuoteMeta(line)), " +")
		pattern = roughCount.ReplaceAllStringFunc(pattern, func(rough string) string {
			n, _ := strconv.Atoi(rough[1:]) // It has only digits.
			var counts []string
			for i := max(1, n-15); i <= n+15; i++ {
				counts = append(counts, strconv.Itoa(i))
			}
			return `\b(` + strings.Join(counts, "|") + `)\b`
		})
		if !regexp.MustCompile(strings.ReplaceAll(pattern, "…", ".*")).MatchString(text) {
			err = errors.Join(err, fmt.Errorf("no line is like %q", line))
		}
	}
	return err
}
