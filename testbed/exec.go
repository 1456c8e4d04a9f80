package testbed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"causeway/testbed/internal/host"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// execGrace is how long a command may take to exit after its context ends.
const execGrace = 2 * time.Second

// Stdio holds a command's standard streams. Nil means /dev/null.
type Stdio struct {
	In       io.Reader
	Out, Err io.Writer
}

// Exec runs a command in t and returns its exit status, or 128+n if signal n
// killed it. The name "clustermesh" resolves to the test-bed's binary.
// Canceling ctx sends SIGTERM.
func (b *Bed) Exec(ctx context.Context, t Target, argv []string, io Stdio) (int, error) {
	return b.executor.run(ctx, t, argv, io)
}

// executor runs commands in the namespace and cgroup of a [Target].
type executor struct{ layout }

func (ex executor) run(ctx context.Context, t Target, argv []string, io Stdio) (int, error) {
	cmd, err := ex.startExec(ctx, t, argv, io)
	if err != nil {
		return -1, err
	}
	err = cmd.Wait()
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return -1, ctx.Err()
	case errors.As(err, &exit):
		ws := exit.Sys().(syscall.WaitStatus)
		return exitCode(unix.WaitStatus(ws)), nil
	case err != nil:
		return -1, fmt.Errorf("running %s at %s: %w", argv[0], t, err)
	}
	return 0, nil
}

// startExec starts a command at a target; the caller waits for it. When ctx ends it gets SIGTERM, and SIGKILL soon after.
func (ex executor) startExec(ctx context.Context, t Target, argv []string, io Stdio) (*exec.Cmd, error) {
	pl, path, err := ex.prepareExec(t, argv)
	if err != nil {
		return nil, err
	}
	cg, err := os.Open(pl.cgroup)
	if err != nil {
		return nil, fmt.Errorf("opening the cgroup of %s: %w", t, err)
	}
	defer cg.Close()
	cmd := exec.CommandContext(ctx, path)
	cmd.Args, cmd.Env = pl.command(argv), pl.environ(ex.layout)
	cmd.Stdin = io.In
	cmd.Stdout = io.Out
	cmd.Stderr = io.Err
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(cg.Fd())}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	if pl.init != nil { // nsenter forwards no signals.
		cmd.SysProcAttr.Setpgid = true
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	}
	cmd.WaitDelay = execGrace
	// Only the fork must run in the namespace, not the threads that copy I/O.
	if err := host.InNS(pl.netns, cmd.Start); err != nil {
		return nil, fmt.Errorf("running %s at %s: %w", argv[0], t, err)
	}
	return cmd, nil
}

// Become replaces this process with a command running in t, which takes over
// the terminal, signals and exit status. It returns only on failure.
func (b *Bed) Become(t Target, argv []string) error {
	pl, path, err := b.executor.prepareExec(t, argv)
	if err != nil {
		return err
	}
	ns, err := netns.GetFromPath(host.NetnsPath(pl.netns))
	if err != nil {
		return fmt.Errorf("opening the network namespace %s: %w", pl.netns, err)
	}
	// The new program keeps the namespace of the thread that makes the call.
	runtime.LockOSThread()
	if err := netns.Set(ns); err != nil {
		return fmt.Errorf("entering the network namespace %s: %w", pl.netns, err)
	}
	if err := os.WriteFile(filepath.Join(pl.cgroup, "cgroup.procs"), []byte("0"), 0); err != nil {
		return fmt.Errorf("entering the cgroup of %s: %w", t, err)
	}
	if err := syscall.Exec(path, pl.command(argv), pl.environ(b.layout)); err != nil {
		return fmt.Errorf("%s %w at %s: %w", argv[0], ErrCannotRun, t, err)
	}
	return nil
}

// Errors of commands that cannot be run; test with errors.Is.
var (
	// ErrNoCommand means that the command was not found.
	ErrNoCommand = errors.New("no such command")
	// ErrCannotRun means that the command exists but cannot be executed.
	ErrCannotRun = errors.New("cannot be run")
)

func (ex executor) prepareExec(t Target, argv []string) (place, string, error) {
	if len(argv) == 0 {
		return place{}, "", errors.New("no command given; put it after --")
	}
	s, err := ex.readState()
	if err != nil {
		return place{}, "", err
	}
	pl, err := ex.find(s, t)
	if err != nil {
		return place{}, "", err
	}
	path, err := lookPath(pl.command(argv)[0], ex.binDir())
	if err != nil {
		return place{}, "", err
	}
	return pl, path, host.MakeCgroup(pl.cgroup)
}
