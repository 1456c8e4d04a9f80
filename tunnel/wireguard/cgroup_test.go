package wireguard

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
)

// cgroupRoot returns the cgroup v2 mount point, and mounts one if necessary.
func cgroupRoot(t *testing.T) string {
	t.Helper()
	data, err := os.ReadFile("/proc/self/mounts")
	must(t, err)
	for line := range strings.SplitSeq(string(data), "\n") {
		if f := strings.Fields(line); len(f) > 2 && f[2] == "cgroup2" {
			return f[1]
		}
	}
	dir := t.TempDir()
	if err := unix.Mount("none", dir, "cgroup2", 0, ""); errors.Is(err, unix.ENODEV) || errors.Is(err, unix.EPERM) {
		t.Skipf("cgroup v2 can't be had: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

// The userspace process runs in the configured cgroup, so that it survives when
// the agent's is killed.
func TestProcessInCgroup(t *testing.T) {
	if !slices.Contains(kinds(t), KindUserspace) {
		testenv.KernelLacks(t, "TUN devices")
	}
	name := fmt.Sprint("causeway-test-", os.Getpid())
	dir := filepath.Join(cgroupRoot(t), name)
	t.Cleanup(func() {
		var err error
		// A process takes a moment to exit.
		for deadline := time.Now().Add(5 * time.Second); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
			err = os.Remove(dir)
			if err == nil || errors.Is(err, os.ErrNotExist) {
				return
			}
		}
		t.Errorf("the cgroup is left behind: %v", err)
	})
	m := machines(t, KindUserspace, 1, families{})[0]
	m.cfg.Cgroup = dir
	m.open()
	status, err := m.wg.Status()
	must(t, err)
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", status.Devices[0].PID))
	must(t, err)
	if !strings.Contains("\n"+string(data), "\n0::") || !strings.Contains(string(data), "/"+name+"\n") ||
		len(status.Problems) > 0 {
		t.Errorf("the process is in %q; problems are %q", data, status.Problems)
	}
}
