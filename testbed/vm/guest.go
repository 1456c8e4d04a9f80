package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// guest runs as init: it prepares the machine, runs the test, prints its exit code
// and powers off.
func guest() {
	code, err := runJob()
	if err != nil {
		fmt.Println("vm: in the machine:", err)
		code = 1
	}
	fmt.Printf("\n%s%d\n", exitMark, code)
	unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
	select {} // The kernel panics if init exits.
}

func runJob() (code int, err error) {
	for _, m := range []struct{ kind, dir string }{
		{"proc", "/proc"}, {"sysfs", "/sys"}, {"devtmpfs", "/dev"}, {"tmpfs", "/tmp"}, {"tmpfs", "/run"},
		{"cgroup2", "/sys/fs/cgroup"}, {"bpf", "/sys/fs/bpf"},
	} {
		if err := unix.Mount(m.kind, m.dir, m.kind, 0, ""); err != nil {
			return 0, fmt.Errorf("mounting %s: %w", m.dir, err)
		}
	}
	if err := errors.Join(os.Mkdir("/var", 0o755), os.Mkdir("/etc", 0o755)); err != nil {
		return 0, err
	}
	if err := os.WriteFile("/etc/hosts", []byte("127.0.0.1 localhost\n::1 localhost\n"), 0o644); err != nil {
		return 0, err
	}
	if err := os.Symlink("/run", "/var/run"); err != nil {
		return 0, err
	}
	if err := loadModules(); err != nil {
		return 0, err
	}
	if err := favorSoftIRQs(); err != nil {
		return 0, err
	}
	var j job
	text, err := os.ReadFile("/" + jobFile)
	if err != nil {
		return 0, err
	}
	if err := json.Unmarshal(text, &j); err != nil {
		return 0, err
	}
	test := exec.Command("/"+testBinary, j.Arguments...)
	test.Env = append(j.Env, "TMPDIR=/tmp", "HOME=/tmp", "PATH=/")
	test.Stdout, test.Stderr, test.Dir = os.Stdout, os.Stdout, "/tmp"
	err = test.Run()
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		return exit.ExitCode(), nil
	}
	return 0, err
}

// favorSoftIRQs gives ksoftirqd the highest priority. All veths share one queue per CPU, which
// Linux 6.1 leaves to that thread under load. A busy sender would otherwise starve it, and so cut
// the links between all of a test-bed's nodes.
func favorSoftIRQs() error {
	processes, err := os.ReadDir("/proc")
	if err != nil {
		return err
	}

	for _, p := range processes {
		pid, err := strconv.Atoi(p.Name())
		if err != nil {
			continue
		}
		name, err := os.ReadFile(filepath.Join("/proc", p.Name(), "comm"))
		if err != nil || !strings.HasPrefix(string(name), "ksoftirqd/") {
			continue
		}
		if err := unix.Setpriority(unix.PRIO_PROCESS, pid, -20); err != nil {
			return fmt.Errorf("raising the priority of ksoftirqd: %w", err)
		}
	}
	return nil
}

// loadModules loads all modules, in several rounds to satisfy dependencies. It skips
// those that need a missing CPU feature.
func loadModules() error {
	left, err := filepath.Glob("/" + modulesDir + "/*")
	if err != nil {
		return err
	}
	for len(left) > 0 {
		var again []string
		var errs []error
		for _, path := range left {
			err := loadModule(path)
			if errors.Is(err, unix.ENODEV) || errors.Is(err, unix.EEXIST) {
				continue
			}
			if err != nil {
				again = append(again, path)
				errs = append(errs, fmt.Errorf("loading %s: %w", path, err))
			}
		}
		if len(again) == len(left) {
			return errors.Join(errs...)
		}
		left = again
	}
	return nil
}

func loadModule(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	flags := 0
	if !strings.HasSuffix(path, ".ko") {
		flags = unix.MODULE_INIT_COMPRESSED_FILE
	}
	return unix.FinitModule(int(file.Fd()), "", flags)
}
