package unroot

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

type option struct {
	fd, name, value int
	done            chan error
}

var (
	options  = make(chan option)
	switched atomic.Bool // the thread serves options
)

// Switch changes all user and group IDs of the process to id, and keeps the one
// privilege that the pods' proxy needs: to set SO_PRIORITY and SO_MARK, by which
// the datapath recognizes its sockets. Since Linux 5.17 CAP_NET_RAW is enough for
// both, and since 5.19 open BPF maps need no capability. One thread keeps
// CAP_NET_RAW, and sets the options for [SetSocketOption].
func Switch(id int) error {
	if switched.Swap(true) {
		return errors.New("an earlier attempt to switch users has failed")
	}
	result := make(chan error)
	go func() {
		// The runtime never runs other goroutines on this thread, or clones it.
		runtime.LockOSThread()
		result <- switchKeeping(id, 1<<unix.CAP_NET_RAW)
		for o := range options {
			o.done <- unix.SetsockoptInt(o.fd, unix.SOL_SOCKET, o.name, o.value)
		}
	}()
	if err := <-result; err != nil {
		return fmt.Errorf("switching to user %d: %w", id, err)
	}
	return nil
}

// switchKeeping leaves the calling thread with a mask of capabilities, none of
// them inheritable or ambient. It relies on the change of user to clear the
// capabilities of all other threads, and to disable core dumps and ptrace.
func switchKeeping(id int, kept uint32) error {
	if err := unix.Prctl(unix.PR_SET_KEEPCAPS, 1, 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	if err := syscall.Setgroups(nil); err != nil {
		return os.NewSyscallError("setgroups", err)
	}
	if err := syscall.Setresgid(id, id, id); err != nil {
		return os.NewSyscallError("setresgid", err)
	}
	if err := syscall.Setresuid(id, id, id); err != nil {
		return os.NewSyscallError("setresuid", err)
	}
	sets := [2]unix.CapUserData{{Effective: kept, Permitted: kept}}
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	return os.NewSyscallError("capset", unix.Capset(&header, &sets[0]))
}

// SetSocketOption sets a privileged SOL_SOCKET option, before or after Switch.
func SetSocketOption(fd, name, value int) error {
	err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, name, value)
	if err != unix.EPERM || !switched.Load() {
		return err
	}
	done := make(chan error, 1)
	options <- option{fd, name, value, done}
	return <-done
}
