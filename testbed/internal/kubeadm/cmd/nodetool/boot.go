package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// machineSettings are not namespaced, so nodes and pods may only read them.
var machineSettings = []string{"/proc/sys/kernel", "/proc/sys/vm", "/proc/sys/fs", "/sys/module"}

// kubeletSettings are the machine's settings that the kubelet insists on. The
// node sees plain files with these values instead.
var kubeletSettings = map[string]string{
	"vm/overcommit_memory":      "1",
	"vm/panic_on_oom":           "0",
	"kernel/panic":              "10",
	"kernel/panic_on_oops":      "1",
	"kernel/keys/root_maxkeys":  "1000000",
	"kernel/keys/root_maxbytes": "25000000",
}

// machineCapabilities have effects that no namespace contains.
var machineCapabilities = []uintptr{
	unix.CAP_SYS_TIME, unix.CAP_SYS_MODULE, unix.CAP_SYS_BOOT, unix.CAP_SYS_RAWIO, unix.CAP_AUDIT_CONTROL,
}

// boot assembles a node's root file system and becomes its systemd. Like kind,
// it mounts no BPF file system.
func boot(dir, layers string) error {
	if os.Getpid() != 1 {
		return errors.New("boot must be the first process in a node's namespaces")
	}
	if err := mountRoot(dir, layers); err != nil {
		return err
	}

	// These work in the current directory, which is now the node's root.
	for _, step := range []func() error{mountKernelFiles, createDevices, protectMachine, switchRoot} {
		if err := step(); err != nil {
			return err
		}
	}

	const systemd = "/usr/lib/systemd/systemd"
	return syscall.Exec(systemd, []string{systemd, "--unit=node.target", "--log-target=journal"}, []string{"container=docker"})
}

func mountRoot(dir, layers string) error {
	if err := os.Chdir(dir); err != nil {
		return err
	}
	for _, name := range []string{"upper", "work", "var/lib", "var/log", "var/tmp"} {
		if err := os.MkdirAll(name, 0o755); err != nil {
			return err
		}
	}
	err := os.Symlink("../run", "var/run")
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	err = mountAll(
		mount{kind: "overlay", target: "root", options: fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work", layers, dir)},
		// containerd's own overlays cannot be on an overlay.
		mount{source: "var", target: "root/var", flags: unix.MS_BIND},
	)
	if err != nil {
		return err
	}
	return os.Chdir("root")
}

func mountKernelFiles() error {
	return mountAll(
		mount{kind: "tmpfs", target: "run", options: "mode=755"},
		mount{kind: "tmpfs", target: "tmp"},
		mount{kind: "tmpfs", target: "dev", options: "mode=755"},
		mount{kind: "tmpfs", target: "dev/shm"},
		mount{kind: "devpts", target: "dev/pts", options: "newinstance,ptmxmode=666"},
		mount{kind: "proc", target: "proc"},
		mount{kind: "sysfs", target: "sys", flags: unix.MS_RDONLY},
		mount{kind: "cgroup2", target: "sys/fs/cgroup"},
	)
}

func createDevices() error {
	out, err := exec.Command("cp", "--archive", "--parents",
		"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty", "/dev/net/tun", ".").CombinedOutput()
	if err != nil {
		return fmt.Errorf("copying devices: %w: %s", err, out)
	}

	// The kubelet must be able to open the kernel's log.
	if err := os.Symlink("null", "dev/kmsg"); err != nil {
		return err
	}
	return os.Symlink("pts/ptmx", "dev/ptmx")
}

func protectMachine() error {
	var mounts []mount
	for _, dir := range machineSettings {
		mounts = append(mounts,
			mount{source: "." + dir, target: "." + dir, flags: unix.MS_BIND},
			mount{target: "." + dir, flags: unix.MS_BIND | unix.MS_REMOUNT | unix.MS_RDONLY})
	}
	for name, value := range kubeletSettings {
		file := "run/." + filepath.Base(name)
		if err := os.WriteFile(file, []byte(value+"\n"), 0o644); err != nil {
			return err
		}
		mounts = append(mounts, mount{source: file, target: "proc/sys/" + name, flags: unix.MS_BIND})
	}
	if err := mountAll(mounts...); err != nil {
		return err
	}

	for _, capability := range machineCapabilities {
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0); err != nil {
			return fmt.Errorf("dropping capability %d: %w", capability, err)
		}
	}
	return nil
}

func switchRoot() error {
	if err := unix.PivotRoot(".", "mnt"); err != nil {
		return os.NewSyscallError("pivot_root", err)
	}
	if err := unix.Unmount("/mnt", unix.MNT_DETACH); err != nil {
		return os.NewSyscallError("umount", err)
	}

	// Volumes with mount propagation need this.
	return mountAll(mount{target: "/", flags: unix.MS_REC | unix.MS_SHARED})
}
