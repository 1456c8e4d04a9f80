package e2e

import (
	"path/filepath"
	"slices"
	"testing"

	"causeway/internal/dev/testenv"
	recorded "causeway/testbed/sim/history"
)

// The simulation's histories give the same outcome with real processes, etcd and packets.
func TestReplayedHistories(t *testing.T) {
	testenv.Release(t, testenv.Store)
	replay(t, "replay-blackout.txt")
	replay(t, "replay-revert.txt")
}

func TestReplayedUpgrade(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	replay(t, "replay-upgrade.txt")
}

func replay(t *testing.T, name string) {
	t.Run(name, func(t *testing.T) {
		h, err := recorded.ReadFile(filepath.Join("../../agent/testdata/histories", name))
		if err != nil {
			t.Fatal(err)
		}
		upgrades := slices.ContainsFunc(h.History, func(s recorded.Step) bool { return s.Op == "upgrade" })

		result, err := recorded.Play(t.Context(), newBedWorld(t, upgrades), h.History, t.Logf)
		if err != nil {
			t.Fatal(err)
		}
		if got := result.Outcome(); got != h.Outcome {
			t.Errorf("the outcome is\n%sand in the simulation\n%s", got, h.Outcome)
		}
	})
}
