package datapath

import (
	"fmt"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

func TestOnlyMissingHelpersFailTheCheck(t *testing.T) {
	for result, fails := range map[error]bool{
		nil: false,
		fmt.Errorf("%w: R1 is not a scalar", unix.EINVAL):         false, // Linux 7.2
		fmt.Errorf("cannot use helper: %w", ebpf.ErrNotSupported): true,
	} {
		missing := missingHelpers(func(ebpf.ProgramType, asm.BuiltinFunc) error { return result })
		if (missing != nil) != fails {
			t.Errorf("probe result %v: got %v", result, missing)
		}
	}
}

func testProbes(t *testing.T) {
	if err := checkBPF(); err != nil {
		t.Error(err)
	}
	if !rejectsTunnelKey(2 * tunnelKeySize) {
		t.Error("the probe accepts a tunnel key of a size that the kernel does not know")
	}
}

// wantHelpersProbed relies on helpers being numbered in the order of their addition.
func wantHelpersProbed(t *testing.T, spec *ebpf.CollectionSpec) {
	probed := map[asm.BuiltinFunc]bool{}
	for _, h := range probedHelpers {
		probed[h.helper] = true
	}
	for name, p := range spec.Programs {
		for _, in := range p.Instructions {
			if h := asm.BuiltinFunc(in.Constant); in.IsBuiltinCall() && h >= asm.FnRedirectNeigh && !probed[h] {
				t.Fatalf("%s calls %s: add it to probedHelpers", name, h)
			}
		}
	}
}
