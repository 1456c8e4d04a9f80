package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

// TestNextNamesTheContext: what is printed can be typed as it stands.
func TestNextNamesTheContext(t *testing.T) {
	for context, want := range map[string]string{
		"east":                               "--context east --to OTHER ",
		"arn:aws:eks:eu-1:1234:cluster/east": "--context arn:aws:eks:eu-1:1234:cluster/east --to OTHER ",
		"":                                   "--context THIS --to OTHER ",
		"a; reboot":                          "--context THIS --to OTHER ",
	} {
		if got := strings.Join(cli.HintsAfterInstall(context), "\n"); !strings.Contains(got, want) {
			t.Errorf("%q: got %s", context, got)
		}
	}
}
