package main

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"

	"causeway/internal/ports"
	"causeway/internal/version"
)

var release = flag.Bool("release", false, "record the tables' rows as the settings of version.Previous")

// A new row without Since would escape the checks of upgrade and rollback.
func TestOnlyNewSettingsHaveSince(t *testing.T) {
	const file = "testdata/settings-" + version.Previous + ".txt"
	if *release {
		var names strings.Builder
		for _, s := range allSettings() {
			names.WriteString(s.name + "\n")
		}
		if err := os.WriteFile(file, []byte(names.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatalf("%v: after a release, run this test with -release, and delete the former file", err)
	}

	released := strings.Split(string(text), "\n")
	for _, s := range allSettings() {
		want := version.Number
		if slices.Contains(released, s.name) {
			want = ""
		}
		if s.since != want {
			t.Errorf("%s has Since %q, want %q", s.name, s.since, want)
		}
	}
}

func TestNewSettingIsListed(t *testing.T) {
	before := ports.All
	t.Cleanup(func() { ports.All = before })
	ports.All = append(slices.Clone(before), ports.Port{Number: 1234, Since: version.Number})

	got, err := newSettings("")
	if err != nil || !strings.Contains(got, "| `1234` |") || strings.Contains(got, "--cluster-name") {
		t.Errorf("got %v and\n%s", err, got)
	}
}
