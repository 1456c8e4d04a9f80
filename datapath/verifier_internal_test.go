package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/lb/routing"

	"github.com/cilium/ebpf"
)

// TestProgramsLoad runs the verifier on all programs. It gives up after a
// million instructions, and older kernels process more for the same program.
func TestProgramsLoad(t *testing.T) {
	testenv.Root(t)
	t.Run("probes", testProbes)
	const most = 250_000
	standby := []string{"chained_cluster", "numbered_cluster", "handover"}
	for name, load := range map[string]func() (*ebpf.CollectionSpec, error){
		"chained": loadChained, "policy": loadJudge, "outside": loadOutside, "overlay": loadOverlay, "pod": loadPod,
		"proxy": loadProxy, "socket": loadSocket, "underlay": loadUnderlay, "wireguard": loadWireguard,
		"mover": loadMover, "SYN timeouts": loadTimeouts,
		"flows": loadTracker, "delivery": loadDelivery, "NAT sweeps": loadSweep, "policy sweeps": loadPolicySweep,
		// The verifier skips the branches that a constant rules out.
		"policy in chained mode": with(loadJudge, "chained_cluster"),
		"numbered policy":        with(loadJudge, "chained_cluster", "numbered_cluster"),
		"numbered chained":       with(loadChained, "numbered_cluster"),
		"socket beside Cilium":   with(loadSocket, "chained_cluster", "beside_cilium", "handover"),
		"chained socket":         with(loadSocket, "chained_cluster"),
		"chained with pod CIDRs": with(loadChained, "chained_cluster"),
		"chained overlay":        with(loadOverlay, "chained_cluster"),
		"chained outside":        with(loadOutside, "chained_cluster"),
		"intercept":              with(loadIntercept, "chained_cluster"),
		"chained delivery":       with(loadDelivery, "chained_cluster"),
		"chained beside Cilium":  with(loadChained, "chained_cluster", "numbered_cluster", "beside_cilium"),
		"policy beside Cilium":   with(loadJudge, "chained_cluster", "numbered_cluster", "beside_cilium"),
		"numbered overlay":       with(loadOverlay, "chained_cluster", "numbered_cluster", "no_transit"),
		"joined host":            with(loadOverlay, "joined_host"),
		"numbered socket":        with(loadSocket, "numbered_cluster"),
		"chained in standby":     with(loadChained, standby...),
		"policy in standby":      with(loadJudge, standby...),
		"overlay in standby":     with(loadOverlay, standby...),
		"outside in standby":     with(loadOutside, standby...),
		"delivery in standby":    with(loadDelivery, standby...),
		"mover beside Cilium":    with(loadMover, "chained_cluster", "beside_cilium"),
		"socket in standby":      with(loadSocket, standby...),
		"native pod":             native(masquerading(loadPod)),
		"native outside":         native(masquerading(loadOutside)),
		"native overlay":         native(loadOverlay),
		"masquerading pod":       masquerading(loadPod),
		"masquerading outside":   masquerading(loadOutside),
		"other links":            loadOtherLinks,
		"other links, chained":   with(loadOtherLinks, standby...),
		"other links, guarded":   with(loadOtherLinks, "guarded_host"),
		"guarded outside":        native(masquerading(with(loadOutside, "guarded_host"))),
		"guarded L3 outside":     with(loadOutsideL3, "guarded_host"),
		"L3 outside":             loadOutsideL3,
		"L3 outside, native":     native(masquerading(loadOutsideL3)),
	} {
		t.Run(name, func(t *testing.T) {
			spec, err := load()
			if err != nil {
				t.Fatal(err)
			}
			wantHelpersProbed(t, spec)
			wantFewMaps(t, spec)
			if uid := spec.Variables["gateway_uid"]; uid != nil {
				if err := uid.Set(uint32(routing.ProxyUID)); err != nil {
					t.Fatal(err)
				}
			}
			if side := spec.Variables["pod_side_address"]; side != nil {
				if err := side.Set(netip.MustParseAddr("254.1.0.1").As16()); err != nil {
					t.Fatal(err)
				}
			}
			for name, m := range spec.Maps {
				m.Pinning = ebpf.PinNone
				if name == bpfMapMasquerades {
					m.MaxEntries = 1
				}
			}
			loaded, err := ebpf.NewCollection(spec)
			if refused := (*ebpf.VerifierError)(nil); errors.As(err, &refused) {
				t.Fatal(tail(fmt.Sprintf("%+v", refused), 8000))
			}
			if err != nil {
				t.Fatal(err)
			}
			defer loaded.Close()
			for program, p := range loaded.Programs {
				info, err := p.Info()
				if err != nil {
					t.Fatal(err)
				}
				verified, ok := info.VerifiedInstructions()
				if !ok || verified > most {
					t.Errorf("the verifier looks at %d instructions of %s, want at most %d", verified, program, most)
				}
				t.Logf("%s: %d instructions", program, verified)
			}
		})
	}
}

// wantFewMaps keeps room below the kernel's MAX_USED_MAPS of 64, which Linux 6.1
// reports only as "argument list too long". Maps in dead code count too.
func wantFewMaps(t *testing.T, spec *ebpf.CollectionSpec) {
	const most = 62
	for name, p := range spec.Programs {
		used := map[string]bool{}
		for _, ins := range p.Instructions {
			if ins.IsLoadFromMap() {
				used[ins.Reference()] = true
			}
		}
		t.Logf("%s uses %d maps", name, len(used))
		if len(used) > most {
			t.Errorf("%s uses %d maps, want at most %d: %v", name, len(used), most, used)
		}
	}
}

// with sets one-byte constants of an object to 1.
func with(load func() (*ebpf.CollectionSpec, error), names ...string) func() (*ebpf.CollectionSpec, error) {
	return func() (*ebpf.CollectionSpec, error) {
		spec, err := load()
		for i := 0; i < len(names) && err == nil; i++ {
			err = spec.Variables[names[i]].Set(uint8(1))
		}
		return spec, err
	}
}

// masquerading enables an object's code for Config.Masquerade.
func masquerading(load func() (*ebpf.CollectionSpec, error)) func() (*ebpf.CollectionSpec, error) {
	return func() (*ebpf.CollectionSpec, error) {
		spec, err := load()
		if err != nil {
			return nil, err
		}
		return spec, spec.Variables["masquerading"].Set(uint8(1))
	}
}

// native enables an object's code for Config.NativeRouting.
func native(load func() (*ebpf.CollectionSpec, error)) func() (*ebpf.CollectionSpec, error) {
	return func() (*ebpf.CollectionSpec, error) {
		spec, err := load()
		if err != nil {
			return nil, err
		}
		return spec, spec.Variables["native_ifindex"].Set(uint32(2))
	}
}

// tail returns the end of a verifier log, which has the error.
func tail(text string, n int) string { return text[max(0, len(text)-n):] }
