package datapath

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/features"
	"golang.org/x/sys/unix"
)

// probedHelpers has a helper for each optional program type, and all that the programs
// use of Linux 5.10 and later. Some programs load only when a feature is first used.
var probedHelpers = []struct {
	name    string
	program ebpf.ProgramType
	helper  asm.BuiltinFunc
}{
	{"bpf_redirect_neigh", ebpf.SchedCLS, asm.FnRedirectNeigh},
	{"bpf_redirect_peer", ebpf.SchedCLS, asm.FnRedirectPeer},
	{"bpf_ktime_get_coarse_ns", ebpf.SchedCLS, asm.FnKtimeGetCoarseNs},
	{"bpf_check_mtu", ebpf.SchedCLS, asm.FnCheckMtu},
	{"bpf_loop", ebpf.SchedCLS, asm.FnLoop},
	{"bpf_skb_set_tunnel_key", ebpf.SchedCLS, asm.FnSkbSetTunnelKey},
	{"bpf_for_each_map_elem", ebpf.Syscall, asm.FnForEachMapElem},
	{"bpf_set_retval", ebpf.CGroupSockAddr, asm.FnSetRetval},
	{"bpf_sk_release", ebpf.CGroupSockAddr, asm.FnSkRelease},
	{"bpf_getsockopt", ebpf.SockOps, asm.FnGetsockopt},
	{"bpf_sk_assign", ebpf.SkLookup, asm.FnSkAssign},
}

// tunnelKeySize is that of a struct bpf_tunnel_key with a source address.
const tunnelKeySize = 44

// checkBPF names the missing features in one line, since the installer shows one.
func checkBPF() error {
	missing := missingHelpers(features.HaveProgramHelper)
	if rejectsTunnelKey(tunnelKeySize) {
		missing = append(missing, "source addresses in BPF tunnel keys")
	}
	if missing == nil {
		return nil
	}
	return fmt.Errorf("the kernel lacks %s: use Linux 6.1 or later, or a kernel with its BPF features",
		strings.Join(missing, ", "))
}

// missingHelpers returns only helpers that are certainly missing. A probe passes
// invalid arguments, which the verifier may reject with any error: Linux 7.2
// returns EINVAL for bpf_set_retval. Loading the real programs decides then.
func missingHelpers(probe func(ebpf.ProgramType, asm.BuiltinFunc) error) (names []string) {
	for _, h := range probedHelpers {
		if errors.Is(probe(h.program, h.helper), ebpf.ErrNotSupported) {
			names = append(names, h.name)
		}
	}
	return names
}

// rejectsTunnelKey runs a program, because the verifier accepts any size. A kernel
// that does not know it would load the datapath, and drop every tunneled packet.
func rejectsTunnelKey(size int16) bool {
	var code asm.Instructions
	for offset := -size; offset < 0; offset += 4 {
		code = append(code, asm.StoreImm(asm.RFP, offset, 0, asm.Word))
	}

	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: append(code,
		asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, -int32(size)),
		asm.Mov.Imm(asm.R3, int32(size)), asm.Mov.Imm(asm.R4, 0),
		asm.FnSkbSetTunnelKey.Call(), asm.Return(),
	)})
	if err != nil {
		return false
	}
	defer program.Close()
	result, err := program.Run(&ebpf.RunOptions{Data: make([]byte, 64)})
	return err == nil && int32(result) == -int32(unix.EINVAL)
}
