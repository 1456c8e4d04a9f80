package api

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestEveryProblemIDHasItsSection also fails for a section without an ID, so a
// released ID cannot be renamed unnoticed.
func TestEveryProblemIDHasItsSection(t *testing.T) {
	find := func(file, after, pattern string) (all []string) {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		_, part, _ := strings.Cut(string(text), after)
		part, _, _ = strings.Cut(part, "\n## ")
		for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(part, -1) {
			all = append(all, m[1])
		}
		slices.Sort(all)
		return all
	}
	ids := find("problems.go", "const (", `(?m)^\tProblem\w+ += "(.+)"`)
	sections := find("../../docs/use/troubleshooting.md", "\n## Problem IDs\n", `(?m)^### (.+)$`)
	if len(ids) < 20 || !slices.Equal(ids, sections) {
		t.Errorf("the IDs in problems.go and the sections in troubleshooting.md differ:\n%q\n%q", ids, sections)
	}
}
