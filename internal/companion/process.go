package companion

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/wait"
)

// exitTimeout is how long a process may take to exit after SIGKILL.
const exitTimeout = 2 * time.Second

// Process is a started or adopted process. It holds a pidfd, so no signal reaches
// another process with the same PID. A nil Process has exited.
type Process struct {
	pid       int
	pidfd     *os.File // closed when the exit is noticed
	raw       syscall.RawConn
	logOffset int64 // where its output begins, or 0 if it was adopted
}

func openProcess(pid int, logOffset int64) (*Process, error) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("watch process %d: %w", pid, err)
	}
	p := &Process{pid: pid, pidfd: os.NewFile(uintptr(fd), "pidfd"), logOffset: logOffset}
	p.raw, err = p.pidfd.SyscallConn()
	return p, err
}

// PID returns the process's ID, or 0 for nil.
func (p *Process) PID() int {
	if p == nil {
		return 0
	}
	return p.pid
}

// reap reports whether all threads have exited, and if so reaps a child.
func reap(pidfd uintptr) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
	if n == 1 {
		_ = unix.Waitid(unix.P_PIDFD, int(pidfd), nil, unix.WEXITED|unix.WNOHANG, nil)
	}
	return n == 1
}

// Exited reports whether the process has exited, and so released its sockets.
func (p *Process) Exited() bool {
	exited := true
	if p != nil && p.raw.Control(func(fd uintptr) { exited = reap(fd) }) == nil && exited {
		p.pidfd.Close()
	}
	return exited
}

// Wait returns true when the process has exited, or false when ctx is done. Call
// it at most once.
func (p *Process) Wait(ctx context.Context) bool {
	defer context.AfterFunc(ctx, func() { _ = p.pidfd.SetReadDeadline(time.Now()) })()
	_ = p.raw.Read(reap)
	return p.Exited()
}

// Stop ends the process and waits for its exit. It sends SIGTERM if there is a
// grace period, and SIGKILL after it.
func (p *Process) Stop(ctx context.Context, grace time.Duration) error {
	if p.Exited() || (grace > 0 && p.signal(unix.SIGTERM) == nil && await(ctx, grace, p.Exited)) {
		return nil
	}
	if err := p.signal(unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill process %d: %w", p.pid, err)
	}
	if !await(ctx, exitTimeout, p.Exited) {
		return fmt.Errorf("process %d did not exit after it was killed", p.pid)
	}
	return nil
}

func (p *Process) signal(signal unix.Signal) (err error) {
	// Control fails only after the exit.
	_ = p.raw.Control(func(fd uintptr) { err = unix.PidfdSendSignal(int(fd), signal, nil, 0) })
	return err
}

// await polls done. It adds up its pauses instead of reading the clock, so that a
// stall of the agent does not count against a process.
func await(ctx context.Context, timeout time.Duration, done func() bool) bool {
	for waited := time.Duration(0); !done(); {
		// Traffic is waiting, so poll often. But a slow process needs the CPU more.
		pause := min(time.Millisecond+waited/20, 20*time.Millisecond)
		waited += pause
		if waited > timeout || !wait.Sleep(ctx, pause) {
			return false
		}
	}
	return true
}
