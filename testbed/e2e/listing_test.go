package e2e

import (
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Pods are added, and connect to each other, while peers' listings are applied.
func TestPodsStartDuringLargeListing(t *testing.T) {
	testenv.Release(t, testenv.Large)
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	result, err := testbed.Scale(t.Context(), testbed.ScaleOptions{
		Dir: dirs.New(t), Binary: program, Peers: 1, Services: 10_000, Endpoints: 200_000, Largest: 1000,
	})
	if err != nil {
		t.Fatal(err)
	}
	// A pod that waited for the listing would take a large share of the sync.
	if sync := result.Agents[0].Sync; sync.Pods < 3 || sync.PodWaitSeconds > sync.Seconds/4 {
		t.Errorf("%d pods waited up to %.1f s during a sync of %.1f s", sync.Pods, sync.PodWaitSeconds, sync.Seconds)
	}
}
