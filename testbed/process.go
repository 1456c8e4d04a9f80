package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"causeway/internal/wait"
	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

// Process identifies a process by PID and start time, which guards against PID
// reuse.
type Process struct {
	PID int `json:"pid"`
	// Start is the process's start in clock ticks since boot (/proc/PID/stat, field 22).
	Start uint64 `json:"start"`
}

// processOf returns the process that has pid now.
func processOf(pid int) (*Process, error) {
	_, start, err := readStat(pid)
	if err != nil {
		return nil, err
	}
	return &Process{PID: pid, Start: start}, nil
}

// readStat returns the state letter and the start of a process; see proc(5).
func readStat(pid int) (state byte, start uint64, err error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, 0, err
	}
	// The command's name may hold anything, even ")"; the fields begin after its last one.
	_, rest, ok := cutLast(string(b), ") ")
	fields := strings.Fields(rest)
	if !ok || len(fields) < 20 {
		return 0, 0, fmt.Errorf("/proc/%d/stat: unexpected form", pid)
	}
	start, err = strconv.ParseUint(fields[19], 10, 64)
	return fields[0][0], start, err
}

func cutLast(s, sep string) (before, after string, found bool) {
	i := strings.LastIndex(s, sep)
	if i < 0 {
		return s, "", false
	}
	return s[:i], s[i+len(sep):], true
}

// alive reports whether the process is running. A zombie is not.
func (p *Process) alive() bool {
	if p == nil || p.PID <= 0 {
		return false
	}
	state, start, err := readStat(p.PID)
	return err == nil && start == p.Start && state != 'Z' && state != 'X'
}

// signal signals the process, and never one that reuses its PID. It ignores a
// process that has exited.
func (p *Process) signal(sig unix.Signal) error {
	if p == nil || p.PID <= 1 || p.PID == os.Getpid() {
		return nil
	}
	fd, err := unix.PidfdOpen(p.PID, 0)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("opening process %d: %w", p.PID, err)
	}
	defer unix.Close(fd)
	if !p.alive() {
		return nil
	}
	if err := unix.PidfdSendSignal(fd, sig, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("sending %v to process %d: %w", sig, p.PID, err)
	}
	return nil
}

// waitGone reports whether the process exits before ctx ends.
func (p *Process) waitGone(ctx context.Context) bool {
	for p.alive() {
		if !wait.Sleep(ctx, 5*time.Millisecond) {
			return false
		}
	}
	return true
}

// spec describes a process that outlives this one.
type spec struct {
	argv   []string
	env    []string
	netns  string     // name of its network namespace; empty: this process's own
	cgroup string     // directory of its cgroup
	log    string     // file that gets its output, appended
	binDir string     // searched for argv[0] before PATH
	files  []*os.File // inherited, from descriptor 3 on
	// sharedDir is a shared mount that stays shared in spite of mounts.
	sharedDir string
	// mounts, if set, adds private mounts for the process.
	mounts func() error
	// timerSlack allows 1 ms of timer slack. The Go runtime's 20 µs sleeps otherwise account
	// for a tenth of a control plane's CPU in a VM.
	timerSlack bool
	cloneFlags uintptr
}

// spawn starts a process in a session of its own. The caller should reap it if it stays around; otherwise init does.
func spawn(s spec) (*Process, error) {
	path, err := lookPath(s.argv[0], s.binDir)
	if err != nil {
		return nil, err
	}
	logFile, err := os.OpenFile(s.log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("opening the log of %s: %w", s.argv[0], err)
	}
	defer logFile.Close()
	cg, err := os.Open(s.cgroup)
	if err != nil {
		return nil, fmt.Errorf("opening the cgroup of %s: %w", s.argv[0], err)
	}
	defer cg.Close()

	cmd := exec.Command(path)
	cmd.Args = s.argv
	cmd.Env = s.env
	cmd.Dir = "/"
	cmd.Stdout = logFile
	cmd.Stderr = logFile
	cmd.ExtraFiles = s.files
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, UseCgroupFD: true, CgroupFD: int(cg.Fd()), Cloneflags: s.cloneFlags}
	start := cmd.Start
	// The child inherits the timer slack and the namespaces of the thread that forks it.
	if s.timerSlack {
		start = func() error { return withTimerSlack(time.Millisecond, cmd.Start) }
	}
	if s.netns != "" {
		inside := start
		start = func() error { return host.InNS(s.netns, inside) }
	}
	if s.mounts != nil {
		inside := start
		start = func() error { return withMountsSharing(s.sharedDir, s.mounts, inside) }
	}
	if err := start(); err != nil {
		return nil, fmt.Errorf("starting %s in %s: %w", s.argv[0], cmp.Or(s.netns, "this network namespace"), err)
	}
	defer cmd.Process.Release()
	return processOf(cmd.Process.Pid)
}

func withTimerSlack(slack time.Duration, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(slack), 0, 0, 0); err != nil {
		return err
	}
	return errors.Join(f(), unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0)) // 0 is the thread's default
}

// lookPath finds a program in binDir first, then in PATH.
func lookPath(name, binDir string) (string, error) {
	if !strings.Contains(name, "/") && binDir != "" {
		if p, err := exec.LookPath(filepath.Join(binDir, name)); err == nil {
			return p, nil
		}
	}
	path, err := exec.LookPath(name)
	if errors.Is(err, fs.ErrPermission) {
		return "", fmt.Errorf("%s %w: %w", name, ErrCannotRun, err)
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrNoCommand, err)
	}
	return filepath.Abs(path)
}

// reap collects p's exit code if p is a child of ours that has ended.
func (p *Process) reap() (code int, ok bool) {
	var ws unix.WaitStatus
	if pid, err := unix.Wait4(p.PID, &ws, unix.WNOHANG, nil); err != nil || pid != p.PID {
		return 0, false
	}
	return exitCode(ws), true
}

// exitCode follows the shell: 128+n for signal n.
func exitCode(ws unix.WaitStatus) int {
	if ws.Signaled() {
		return 128 + int(ws.Signal())
	}
	return ws.ExitStatus()
}
