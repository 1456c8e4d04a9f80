package testenv

import (
	"runtime/debug"
	"slices"
	"testing"
)

// WithoutRace exempts a test from the race detector, for a reason that the
// report of a run lists. The test still runs in its tier, built without it. Like
// [Release], it must be called by the test function itself.
func WithoutRace(t testing.TB, reason string) {
	t.Helper()
	info, ok := debug.ReadBuildInfo()
	if ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		t.Skip(SkipRace + reason)
	}
}
