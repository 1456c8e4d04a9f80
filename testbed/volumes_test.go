package testbed

import (
	"os"
	"testing"

	"causeway/internal/dev/testenv"
)

// TestMountsOfItsOwn: whichever thread makes mounts for another process, this one's stay what they were.
func TestMountsOfItsOwn(t *testing.T) {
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
