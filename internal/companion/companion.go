// Package companion manages processes that carry traffic and must therefore
// outlive the agent. One agent starts them, and the next finds them by their
// sockets and command lines.
package companion

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Start starts cmd in a new session and in the given cgroup, which it creates if
// needed. An empty cgroup means the caller's. Output is appended to log,
// starting at the returned offset.
func Start(cmd *exec.Cmd, log Log, cgroup string) (from int64, err error) {
	file, from, err := log.open()
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EROFS) {
		file, err = os.OpenFile(os.DevNull, os.O_WRONLY, 0) // Traffic matters more than the log.
	}
	if err != nil {
		return 0, fmt.Errorf("opening its log: %w", err)
	}
	defer file.Close()
	cmd.Stdout = file
	cmd.Stderr = file
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if cgroup != "" {
		dir, err := openCgroup(cgroup)
		if err != nil {
			return 0, err
		}
		defer dir.Close()
		cmd.SysProcAttr.UseCgroupFD, cmd.SysProcAttr.CgroupFD = true, int(dir.Fd())
	}
	return from, cmd.Start()
}

func openCgroup(path string) (*os.File, error) {
	if err := os.MkdirAll(path, 0o755); err != nil {
		return nil, fmt.Errorf("creating its cgroup: %w", err)
	}
	dir, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("opening its cgroup: %w", err)
	}
	return dir, nil
}

// Serving returns the PID of the process listening on a Unix socket, or 0 if
// there is none.
func Serving(socket string) (pid int, err error) {
	conn, err := net.DialTimeout("unix", socket, time.Second)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
		return 0, nil // It has exited, or is not listening yet.
	}
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	raw, err := conn.(*net.UnixConn).SyscallConn()
	if err != nil {
		return 0, err
	}
	var cred *unix.Ucred
	if e := raw.Control(func(fd uintptr) { cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); e != nil || err != nil {
		return 0, errors.Join(e, err)
	}
	return int(cred.Pid), nil
}

// Command returns a process's command line, starting with the executable, or nil
// if the process does not exist.
func Command(pid int) []string {
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil || len(line) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(line), "\x00"), "\x00")
}

// Backoff is the delay between failed starts, which doubles with each failure.
type Backoff struct{ First, Longest time.Duration }

// After returns the delay after the given number of consecutive failures, or 0
// if there were none.
func (b Backoff) After(failures int) time.Duration {
	if failures <= 0 {
		return 0
	}
	return min(b.First<<min(failures-1, 10), b.Longest)
}
