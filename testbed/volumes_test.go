package testbed

import (
	"os"
	"testing"

	"causeway/internal/dev/testenv"
)

// TestChildMountsArePrivate checks that a child's mounts do not affect this process,
// whichever thread creates them.
func TestChildMountsArePrivate(t *testing.T) {
	testenv.Bed(t)
	before, err := os.Readlink("/proc/self/ns/mnt")
	if err != nil {
		t.Fatal(err)
	}
	nothing := func() error { return nil }
	for range 500 {
		if err := withMounts(nothing, nothing); err != nil {
			t.Fatal(err)
		}
		if now, err := os.Readlink("/proc/self/ns/mnt"); err != nil || now != before {
			t.Fatalf("the mount namespace of this process became %s, it was %s (%v)", now, before, err)
		}
	}
}
