package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

// Suggested commands can be pasted into a shell unchanged.
func TestHintsNameTheContext(t *testing.T) {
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
