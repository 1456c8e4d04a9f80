package problem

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
	find := func(file, after, before, pattern string) (all []string) {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		_, part, _ := strings.Cut(string(text), after)
		part, _, _ = strings.Cut(part, before)
		for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(part, -1) {
			all = append(all, m[1])
		}
		slices.Sort(all)
		return all
	}
	ids := find("kinds.go", "const (", "\n)\n", `(?m)^\t[A-Z]\w+ += "(.+)"`)
	sections := find("../../docs/use/troubleshooting.md", "\n## Problem IDs\n", "\n## ", `(?m)^### (.+)$`)
	if len(ids) < 20 || !slices.Equal(ids, sections) {
		t.Errorf("the IDs in kinds.go and the sections in troubleshooting.md differ:\n%q\n%q", ids, sections)
	}

	for _, id := range ids {
		if kind := kinds[id]; kind.Title == "" || kind.Advice == "" || kind.Command == "" {
			t.Errorf("kinds lacks the title, advice or command of %s", id)
		}
	}
}
