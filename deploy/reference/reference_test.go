package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"causeway/deploy/internal/structdoc"
	"causeway/internal/annotations"
)

// The pages have what the source says now.
func TestPagesAreCurrent(t *testing.T) {
	pages, err := render("../..")
	if err != nil {
		t.Fatal(err)
	}
	for file, want := range pages {
		if got, _ := os.ReadFile(file); string(got) != want {
			t.Errorf("%s is outdated: run go tool task gen, and commit the result", file)
		}
	}
	names := slices.Collect(maps.Keys(generators))
	all := fmt.Sprint(pages)
	for _, g := range annotations.Groups() {
		names = append(names, "annotations/"+g.ID)
	}
	for _, name := range names {
		if marker := fmt.Sprintf(begin, name); !strings.Contains(all, marker) {
			t.Errorf("no page in docs/use has the lines\n%s%s", marker, end)
		}
	}
}

// A field without a comment would produce an empty row.
func TestFieldWithoutComment(t *testing.T) {
	if _, err := describe(structdoc.Field{GoName: "Quota", Name: "quota"}); err == nil || !strings.Contains(err.Error(), "Quota has no comment") {
		t.Errorf("got %v", err)
	}
}

// Thanos overwrites a series' own label with the external label of that name, and
// merges the series that become equal.
func TestNoMetricHasAnExternalLabel(t *testing.T) {
	all, err := allMetrics("../..")
	if err != nil || len(all) == 0 {
		t.Fatalf("found %d metrics: %v", len(all), err)
	}

	for _, m := range all {
		for _, external := range []string{"cluster", "prometheus", "prometheus_replica", "replica", "job", "instance"} {
			if slices.Contains(m.labels, external) {
				t.Errorf("%s has the label %s, which monitoring systems set: name it after its meaning, as in peer_cluster", m.name, external)
			}
		}
	}
}
