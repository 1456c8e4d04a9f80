// Command nodetool has the parts of a kubeadm bed that need their own process.
// Only package kubeadm runs it:
//
//	nodetool boot DIRECTORY LAYERS
//	nodetool join CGROUP COMMAND...
//	nodetool bind TARGET=SOURCE... -- COMMAND...
//	nodetool forward HOSTS-FILE PORT
//
// Under the name runc-contained, it wraps runc.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

func main() {
	// Namespaces and capabilities belong to the thread that calls exec.
	runtime.LockOSThread()

	// A command that succeeds never returns.
	err := run(os.Args[1:])
	fmt.Fprintln(os.Stderr, "nodetool:", err)
	os.Exit(1)
}

func run(args []string) error {
	if filepath.Base(os.Args[0]) == "runc-contained" {
		return runc(args)
	}
	if len(args) < 3 {
		return errors.New("too few arguments")
	}

	switch args[0] {
	case "boot":
		return boot(args[1], args[2])
	case "join":
		return join(args[1], args[2:])
	case "bind":
		return bind(args[1:])
	case "forward":
		return forward(args[1], args[2])
	}
	return fmt.Errorf("unknown command %q", args[0])
}

// join executes a command in a cgroup, which it creates if necessary.
func join(cgroup string, command []string) error {
	if err := os.MkdirAll(cgroup, 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(cgroup, "cgroup.procs"), []byte("0"), 0); err != nil {
		return err
	}
	return execute(command)
}

// bind executes a command with bind mounts that only it sees.
func bind(args []string) error {
	end := slices.Index(args, "--")
	if end < 0 || end == len(args)-1 {
		return errors.New("no command follows --")
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}

	mounts := []mount{{target: "/", flags: unix.MS_REC | unix.MS_SLAVE}}
	for _, pair := range args[:end] {
		target, source, _ := strings.Cut(pair, "=")
		mounts = append(mounts, mount{source: source, target: target, flags: unix.MS_BIND})
	}
	if err := mountAll(mounts...); err != nil {
		return err
	}
	return execute(args[end+1:])
}

func execute(command []string) error {
	program, err := exec.LookPath(command[0])
	if err != nil {
		return err
	}
	return syscall.Exec(program, command, os.Environ())
}
