// Package qemu chooses between KVM and emulation for the tests' virtual machines.
package qemu

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"time"
)

// Program is the QEMU binary.
const Program = "qemu-system-x86_64"

// emulatedCPU lacks features that are slow to emulate. With ERMS, for example, the
// kernel copies memory byte by byte, which takes a third of the BPF verifier's time.
const emulatedCPU = "max,la57=off,erms=off,fsrm=off,smap=off,pku=off"

const slowClock = "shift=0,sleep=off"

// probeTimeout is several times as long as an emulated boot. A KVM that needs more
// has no benefit.
const probeTimeout = 20 * time.Second

// CPUFlags returns the flags that select KVM or emulation.
func CPUFlags(kvm bool) []string {
	if kvm {
		return []string{"-accel", "kvm", "-cpu", "host"}
	}
	return []string{"-accel", "tcg,thread=multi", "-cpu", emulatedCPU}
}

// SlowClockFlags emulates one CPU whose clock advances by a nanosecond per
// instruction, and skips idle time. The guest then meets its deadlines however slow
// the emulation is.
func SlowClockFlags() []string {
	return []string{"-accel", "tcg", "-cpu", emulatedCPU, "-icount", slowClock}
}

// Arm64Program is the QEMU binary for arm64 guests.
const Arm64Program = "qemu-system-aarch64"

// Arm64Flags emulates a server with Graviton2's CPU, and the clock of [SlowClockFlags].
func Arm64Flags() []string {
	return []string{"-machine", "virt", "-accel", "tcg", "-cpu", "neoverse-n1", "-icount", slowClock}
}

// ProbeKVM returns an error unless KVM can boot a kernel image. Inside another VM,
// /dev/kvm can exist although guests crash or hang.
func ProbeKVM(ctx context.Context, kernel string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, Program, append(CPUFlags(true),
		"-smp", "2", "-m", "512", "-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio",
		"-kernel", kernel, "-append", "console=ttyS0 quiet panic=-1")...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	console, err := cmd.Output()
	// Without a disk, this panic is the end of a successful boot.
	if err == nil && bytes.Contains(console, []byte("Unable to mount root fs")) {
		return nil
	}
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("KVM did not boot Linux within %v", probeTimeout)
	case err != nil:
		return fmt.Errorf("KVM failed: %w: %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	return fmt.Errorf("the kernel crashed under KVM: %.200q", console)
}
