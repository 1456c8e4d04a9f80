package datapath

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"causeway/internal/exitmarks"
)

// Check verifies that this machine can run the datapath. The error lists each
// missing requirement and its fix. probes check the needs of other packages, in a
// temporary network namespace.
func Check(probes ...func() error) error {
	if err := checkCapabilities(); err != nil {
		return err // The other checks need them.
	}
	_, cgroupErr := CgroupRoot()
	if err := errors.Join(checkBTF(), cgroupErr, checkDevices(probes), checkBPF()); err != nil {
		return fmt.Errorf("%w %s", err, seeKernels)
	}
	return nil
}

// seeKernels ends the errors that no restart fixes. The installer looks for it at
// the end of an agent's log, and stops waiting.
const seeKernels = "(see docs/use/" + exitmarks.Kernel + ")"

// CgroupRoot returns where the cgroup v2 hierarchy is mounted.
func CgroupRoot() (string, error) {
	f, err := os.Open("/proc/self/mountinfo")
	if err != nil {
		return "", fmt.Errorf("finding the cgroup v2 mount: %w", err)
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		// "36 35 98:0 /root /mount/point options… - type source options", see proc_pid_mountinfo(5).
		before, after, ok := strings.Cut(lines.Text(), " - ")
		fields := strings.Fields(before)
		if ok && len(fields) > 4 && strings.HasPrefix(after, "cgroup2 ") {
			return fields[4], nil
		}
	}

	return "", errors.New(
		"no cgroup v2 hierarchy is mounted: mount one with \"mount -t cgroup2 none /sys/fs/cgroup/unified\"")
}

func checkCapabilities() error {
	const need = 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_SYS_ADMIN
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return fmt.Errorf("reading this process's capabilities: %w", err)
	}

	for line := range strings.Lines(string(status)) {
		if hex, ok := strings.CutPrefix(line, "CapEff:"); ok {
			caps, err := strconv.ParseUint(strings.TrimSpace(hex), 16, 64)
			if err == nil && caps&need == need {
				return nil
			}
		}
	}
	return errors.New("not enough privileges: " +
		"run as root (CAP_SYS_ADMIN and CAP_NET_ADMIN are needed for namespaces, eBPF and network devices)")
}

func checkBTF() error {
	if _, err := os.Stat("/sys/kernel/btf/vmlinux"); err != nil {
		return fmt.Errorf(
			"the kernel has no BTF: use one built with CONFIG_DEBUG_INFO_BTF=y, as distribution kernels are: %w", err)
	}
	return nil
}
