package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"causeway/testbed/internal/qemu"
)

// machine is a virtual machine for one run of a test binary.
type machine struct {
	kernel    string   // directory of an unpacked kernel package
	busybox   string   // a static BusyBox, or empty
	programs  []string // of the host
	arm64Init string   // this program for arm64, or empty for an amd64 machine
	kvm       bool
	slowClock bool
	timeout   time.Duration
	memory    int // MiB
	env       []string
	binary    string
	arguments []string
}

// job is passed to the guest in jobFile.
type job struct {
	Arguments []string `json:"arguments"`
	Env       []string `json:"env"`
}

const (
	jobFile    = "job.json"
	testBinary = "test"
	modulesDir = "modules"
	// exitMark begins the guest's last line, which ends with the test's exit code.
	exitMark = "causeway-vm: exit code "
)

// modules are the kernel modules that Causeway needs, and their dependencies in any
// supported version.
var modules = []string{
	"llc", "stp", "bridge", "veth", "dummy", "tun", "udp_tunnel", "ip6_udp_tunnel", "vxlan", "sch_ingress", "cls_bpf", "cls_u32", "tcp_bbr",
	"wireguard", "libchacha20poly1305", "libchacha", "chacha-x86_64", "libpoly1305", "poly1305-x86_64", "libcurve25519", "libcurve25519-generic",
	"curve25519-x86_64", "libblake2s", "libblake2s-generic", "blake2s-x86_64", "chacha-neon", "poly1305-neon",
	"nf_tables", "nfnetlink", "libcrc32c", "crc32c_generic", "nf_conntrack", "nf_defrag_ipv4", "nf_defrag_ipv6", "nf_conntrack_netlink", "x_tables", "nft_compat", "xt_conntrack", "nf_nat", "nft_chain_nat", "nft_masq", "nft_ct",
	"nft_nat", "nft_fib", "nft_fib_ipv4", "nft_fib_ipv6", "nft_fib_inet", "nf_reject_ipv4", "nf_reject_ipv6", "nft_reject", "nft_reject_inet",
	"nft_limit", "nft_numgen", "sch_netem", "inet_diag", "tcp_diag", "udp_diag",
	"ifb", "sch_tbf", "act_mirred", // for the bandwidth plugin's limits
}

// run boots the machine, copies the test's output to out, and returns its exit code.
func (m *machine) run(ctx context.Context, out io.Writer) (int, error) {
	image, err := m.image()
	if err != nil {
		return 0, err
	}
	dir, err := os.MkdirTemp("", "causeway-vm.")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	initramfs := filepath.Join(dir, "initramfs")
	version := strings.TrimPrefix(filepath.Base(image), "vmlinuz-")
	if err := m.writeInitramfs(initramfs, filepath.Join(m.kernel, "lib/modules", version)); err != nil {
		return 0, fmt.Errorf("writing the machine's file system: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	program, flags, console := m.hardware()
	cmd := exec.CommandContext(ctx, program, append(flags, "-m", strconv.Itoa(m.memory),
		"-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio", "-kernel", image, "-initrd", initramfs,
		"-append", console+" quiet loglevel=3 panic=-1 mitigations=off init_on_alloc=0")...)
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		return 0, err
	}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("%w: apt-get install --no-install-recommends qemu-system-x86 qemu-system-arm", err)
	}
	code, exited := copyOutput(out, pipe)
	err = cmd.Wait()
	if !exited {
		return 0, errors.Join(fmt.Errorf("the machine with Linux %s stopped before the test finished", version), ctx.Err(), err)
	}
	return code, nil
}

// hardware returns QEMU's binary and flags, and the kernel's arguments for that machine.
func (m *machine) hardware() (program string, flags []string, kernelArguments string) {
	if m.arm64Init != "" {
		return qemu.Arm64Program, qemu.Arm64Flags(), "console=ttyAMA0"
	}

	// Linux patches its own code. A second emulated CPU can miss that, and newer
	// kernels then panic with "int3".
	flags = append(qemu.CPUFlags(false), "-smp", "1")
	if m.kvm {
		flags = append(qemu.CPUFlags(true), "-smp", "2")
	} else if m.slowClock {
		flags = qemu.SlowClockFlags()
	}
	return qemu.Program, flags, "console=ttyS0 tsc=reliable clocksource=tsc"
}

// copyOutput copies lines up to exitMark, and returns the exit code after it.
func copyOutput(out io.Writer, in io.Reader) (code int, exited bool) {
	lines := bufio.NewReader(in)
	for {
		line, err := lines.ReadString('\n')
		line = strings.TrimRight(line, "\r\n")
		if text, found := strings.CutPrefix(line, exitMark); found {
			code, atoi := strconv.Atoi(text)
			_, _ = io.Copy(io.Discard, lines)
			return code, atoi == nil
		}
		if line != "" || err == nil {
			fmt.Fprintln(out, line)
		}
		if err != nil {
			return 0, false
		}
	}
}

// image returns the path of the kernel image.
func (m *machine) image() (string, error) {
	images, err := filepath.Glob(filepath.Join(m.kernel, "boot", "vmlinuz-*"))
	if err != nil {
		return "", err
	}
	if len(images) != 1 {
		return "", fmt.Errorf("%s has %d kernels (boot/vmlinuz-VERSION), want one", m.kernel, len(images))
	}
	return images[0], nil
}

// writeInitramfs packs this program as init, the test, and the kernel's modules.
func (m *machine) writeInitramfs(path, modulesFrom string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	a := newArchive(file)
	for _, dir := range []string{"dev", "proc", "sys", "tmp", "run", modulesDir} {
		a.addDir(dir)
	}
	a.addFile(cmp.Or(m.arm64Init, self), "init")
	a.addFile(m.binary, testBinary)
	if err := m.addPrograms(a); err != nil {
		return err
	}
	if m.busybox != "" {
		a.addFile(m.busybox, "busybox")
		for _, applet := range []string{"cat", "dd", "mount", "sh", "sleep", "umount"} {
			a.add(applet, 0o120777, []byte("busybox")) // a symbolic link
		}
	}
	text, err := json.Marshal(job{Arguments: m.arguments, Env: m.env})
	if err != nil {
		return err
	}
	a.add(jobFile, 0o100644, text)
	want := map[string]bool{}
	for _, name := range modules {
		want[name] = true
	}
	err = filepath.WalkDir(modulesFrom, func(path string, _ os.DirEntry, err error) error {
		name, _, isModule := strings.Cut(filepath.Base(path), ".ko")
		if err == nil && isModule && want[name] {
			a.addFile(path, modulesDir+"/"+filepath.Base(path))
		}
		return err
	})
	return errors.Join(err, a.close())
}
