package resources

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/observe/api"
)

func TestProblems(t *testing.T) {
	type usage = api.ResourceUsage
	var m Monitor
	var reading usage
	m.Add(func() []usage { return []usage{reading} })
	now := time.Now()
	for _, step := range []struct {
		what    string
		after   time.Duration
		reading usage
		want    string
	}{
		{"losses before the start", 0, usage{Used: 90, Lost: 500}, ""},
		{"nearly full", 0, usage{Used: 91, Lost: 500}, "identities is nearly full, with 91 of 100 in use; at the limit, pods"},
		{"a loss", 0, usage{Used: 60, Lost: 503}, "rejected or evicted 3, with 60 of 100"},
		{"its cause is found", 0, usage{Used: 60, Lost: 503, Heaviest: "web/a", HeaviestUsed: 50}, "web/a with 50"},
		{"its cause is gone", recent / 2, usage{Used: 1, Lost: 503, Heaviest: "web/b", HeaviestUsed: 1}, "web/a with 50"},
		{"no more losses", recent / 2, usage{Lost: 503}, ""},
		{"the counter restarts", 0, usage{}, ""},
		{"another loss", 0, usage{Lost: 2}, "rejected or evicted 2,"},
		{"a cache", 0, usage{Used: 100, Lost: 9, BestEffort: true}, ""},
	} {
		reading, now = step.reading, now.Add(step.after)
		reading.Name = "identities"
		reading.Capacity = 100
		_, problems := m.Read(now)
		if got := strings.Join(problems.Messages(), "\n"); !strings.Contains(got, step.want) || (step.want == "" && got != "") {
			t.Errorf("%s: got %q, want %q", step.what, got, step.want)
		}
	}
}

// Duplicate series would fail the whole scrape.
func TestReadingsOfOneNameAreMerged(t *testing.T) {
	var m Monitor
	m.Add(func() []api.ResourceUsage {
		return []api.ResourceUsage{{Name: "a", Used: 5, Capacity: 10, Lost: 1}, {Name: "a", Used: 9, Capacity: 99, Lost: 2}}
	})
	want := []api.ResourceUsage{{Name: "a", Used: 5, Capacity: 10, Lost: 3}}
	if got, _ := m.Read(time.Now()); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestEveryResourceIsDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/use/sizing.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Bounded resources\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var rows []string
	for _, m := range regexp.MustCompile("(?m)^\\| `([a-z0-9-]+)` \\|").FindAllStringSubmatch(section, -1) {
		rows = append(rows, m[1])
	}
	slices.Sort(rows)
	if names := slices.Sorted(maps.Keys(kinds)); !slices.Equal(names, rows) {
		t.Errorf("kinds.go and the rows of sizing.md differ:\n%q\n%q", names, rows)
	}
	for name, k := range kinds {
		if !k.bestEffort && !k.ownProblem && (k.effect == "" || k.advice == "") {
			t.Errorf("%s lacks an effect or advice", name)
		}
	}
}
