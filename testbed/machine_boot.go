package testbed

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

//go:embed machine_boot.sh
var machineBootScript string

const (
	systemdProgram     = "/lib/systemd/systemd"
	machineBootTimeout = time.Minute
	// plainInit reaps orphans while it waits.
	plainInit = "[ ! -e /etc/rc.local ] || sh /etc/rc.local & while :; do sleep 3600 & wait; done"
)

func machineEnviron() []string {
	return []string{
		"PATH=/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin:/usr/local/bin", "HOME=/root", "TERM=" + os.Getenv("TERM"),
	}
}

func checkMachine(name string, o MachineOptions) error {
	err := validateName("machine", name, maxClusterName)
	needs := map[string]string{"unshare": "util-linux", "nsenter": "util-linux", "setpriv": "util-linux", "ip": "iproute2"}
	if o.NAT != "" {
		err = errors.Join(err, validateName("network", o.NAT, maxClusterName))
		needs["nft"] = "nftables"
	}
	if !o.NoSystemd {
		needs[systemdProgram] = "systemd"
	}
	for program, pkg := range needs {
		if _, missing := exec.LookPath(program); missing != nil {
			err = errors.Join(err, fmt.Errorf("this machine needs %s: apt-get install %s", program, pkg))
		}
	}
	return err
}

// machineFiles returns the files that replace this host's.
func machineFiles(l layout, name string) map[string]string {
	hosts, err := os.ReadFile(l.hostsFile())
	if err != nil { // The bed has no load balancer.
		hosts = []byte("127.0.0.1 localhost\n::1 localhost\n")
	}
	return map[string]string{
		"usr/lib/clustermesh": "", // a mount point, so that a package can replace the link to it
		"etc/fstab":           "",
		"etc/hostname":        name + "\n",
		"etc/hosts":           string(hosts) + "127.0.1.1 " + name + "\n",
		"etc/resolv.conf":     "nameserver 127.0.0.1\n",
		"etc/machine-id":      fmt.Sprintf("%.16x\n", sha256.Sum256([]byte(l.path(name)))),
		"etc/rc.local":        "",
		// An empty unit is masked. The audit log is the host's.
		"etc/systemd/system/systemd-journald-audit.socket": "",
		"etc/systemd/system/multi-user.target.d/testbed.conf": "[Unit]\n" +
			"Wants=systemd-journald.service dbus.socket machine-log.service\n",
		"etc/systemd/system/machine-log.service": "[Unit]\nAfter=systemd-journald.service\n[Service]\n" +
			"ExecStart=journalctl --boot --follow --lines=all --output=short-precise\n" +
			"StandardOutput=append:/run/machine.log\n",
	}
}

// makeMachineDisk creates the upper layer of a machine's root file system. It is
// a tmpfs, because the bed may itself be on an overlay.
func makeMachineDisk(l layout, name string) error {
	dir := l.path(machinesDir, name)
	disk := filepath.Join(dir, "disk")
	if err := errors.Join(os.MkdirAll(disk, 0o700), os.MkdirAll(filepath.Join(dir, "root"), 0o700)); err != nil {
		return err
	}
	if err := unix.Mount("causeway", disk, "tmpfs", 0, "mode=0700"); err != nil {
		return fmt.Errorf("mounting the disk of machine %s: %w", name, err)
	}
	at := func(path string) string { return filepath.Join(disk, "files", path) }
	errs := []error{
		os.Mkdir(filepath.Join(disk, "work"), 0o700), os.MkdirAll(at("usr/bin"), 0o755),
		os.Symlink("../lib/clustermesh", at("usr/bin/clustermesh")),
	}
	// The machine starts none of the host's services, and has none of its state.
	hidden, _ := filepath.Glob("/lib/systemd/system/*.target.wants") // The pattern is valid.
	for _, path := range append(hidden, "/etc/systemd/system", "/lib/systemd/system-generators", "/var/log/journal",
		"/etc/causeway", "/var/lib/causeway") {
		if fileExists(path) {
			path = at(resolveLinks(path))
			errs = append(errs, os.MkdirAll(path, 0o755), unix.Setxattr(path, "trusted.overlay.opaque", []byte("y"), 0))
		}
	}
	for path, text := range machineFiles(l, name) {
		errs = append(errs, os.MkdirAll(filepath.Dir(at(path)), 0o755), os.WriteFile(at(path), []byte(text), 0o644))
	}
	return errors.Join(errs...)
}

// copyMachineDisk replaces a new machine's files. cp keeps the overlay's whiteouts and
// extended attributes.
func copyMachineDisk(ctx context.Context, l layout, from, to string) error {
	source := l.path(machinesDir, from, "disk", "files")
	target := l.path(machinesDir, to, "disk", "files")
	if err := os.RemoveAll(target); err != nil {
		return err
	}

	if out, err := exec.CommandContext(ctx, "cp", "-a", source, target).CombinedOutput(); err != nil {
		return fmt.Errorf("copying the disk of machine %s: %w: %s", from, err, out)
	}

	return nil
}

// boot starts a machine, and waits until it can run commands.
func (ms Machines) boot(ctx context.Context, s *State, m *MachineState) (err error) {
	ctx, cancel := context.WithTimeout(ctx, machineBootTimeout)
	defer cancel()
	dir := ms.bed.path(machinesDir, m.Name)
	cgroup := s.cgroup(machinesDir, m.Name)
	if err := errors.Join(ms.plugIn(ctx, s, m), host.MakeCgroup(cgroup)); err != nil {
		return err
	}
	program := []string{systemdProgram, "--unit=multi-user.target"}
	ready := "run/systemd/journal/socket"
	if m.NoSystemd {
		program = []string{"sh", "-c", plainInit}
		ready = "run/booted"
	}
	log := filepath.Join(dir, "machine.log")
	m.Init, err = spawn(spec{
		argv: append([]string{
			"unshare", "--mount", "--uts", "--ipc", "--cgroup", "sh", "-c", machineBootScript, "boot",
			dir, m.Name, ms.bed.binary(),
		}, program...),
		env: append(machineEnviron(), "container=causeway"), netns: ms.bed.nodeNS(m.Name, machineSuffix),
		cgroup: cgroup, log: log, cloneFlags: unix.CLONE_NEWPID,
	})
	if err != nil {
		return err
	}
	err = waitHealthy(ctx, "init process of machine "+m.Name, log, m.Init, func(context.Context) error {
		root := fmt.Sprintf("/proc/%d/root/", m.Init.PID)
		if !fileExists(root+"run/booted") || !fileExists(root+ready) {
			return errors.New("it is still booting")
		}
		return nil
	})
	if err != nil {
		return err
	}
	// Only now: a command that entered it earlier would see the host's files.
	return ms.bed.store.update(ctx, func(s *State) error { return s.saveMachine(m) })
}

func findMachine(l layout, s *State, name string) (place, error) {
	m, err := s.machine(name)
	if err != nil {
		return place{}, err
	}
	if !m.Init.alive() {
		return place{}, fmt.Errorf("machine %s is off: start it with clustermesh testbed machine reboot %[1]s", name)
	}
	return place{netns: l.nodeNS(name, machineSuffix), cgroup: s.cgroup(machinesDir, name, "exec"), init: m.Init}, nil
}

// command returns the command line that runs argv there.
func (pl place) command(argv []string) []string {
	if pl.init == nil {
		return argv
	}
	return append([]string{
		"nsenter", "--target", strconv.Itoa(pl.init.PID), "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--",
	}, argv...)
}
