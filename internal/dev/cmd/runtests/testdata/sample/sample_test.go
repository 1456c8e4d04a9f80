package sample

import (
	"testing"

	"causeway/internal/dev/testenv"
)

func TestUnit(*testing.T)      {}
func TestKernel(t *testing.T)  { testenv.KernelLacks(t, "tcx") }
func TestRelease(t *testing.T) { testenv.Release(t, testenv.Store) }

func TestTools(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	testenv.Tools(t, "nft", "curl")
}
