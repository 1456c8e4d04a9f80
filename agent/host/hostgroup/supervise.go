package hostgroup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/wait"
)

const (
	logFile = "/var/log/causeway.log"
	// These match the systemd units.
	restartDelay    = time.Second
	stopTimeout     = 30 * time.Second
	companionCgroup = "CAUSEWAY_COMPANION_CGROUP=/sys/fs/cgroup/causeway"
)

// builtin is the [supervisor] of a host without systemd. It runs [Supervise] in
// the background for each service.
type builtin struct{ logOffset int64 }

func lockOf(service string) string { return runDir + "/supervise-" + service + ".lock" }

// supervisorOf returns the PID of a service's supervisor, or 0.
func supervisorOf(service string) int {
	f, err := os.Open(lockOf(service))
	if err != nil {
		return 0
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if unix.FcntlFlock(f.Fd(), unix.F_GETLK, &lock) != nil || lock.Type == unix.F_UNLCK {
		return 0
	}
	return max(int(lock.Pid), 0)
}

func (b *builtin) start(ctx context.Context, _ *record, services ...string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(logFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	b.logOffset, _ = log.Seek(0, io.SeekEnd)
	for _, service := range services {
		running := func(context.Context) bool { return supervisorOf(service) != 0 }
		if running(ctx) {
			continue
		}
		cmd := exec.Command(program, "supervise", service)
		cmd.Dir = "/"
		cmd.Stdout = log
		cmd.Stderr = log
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), companionCgroup}
		if err := cmd.Start(); err != nil {
			return err
		}
		// A rollback finds it only by its lock.
		if !poll(context.WithoutCancel(ctx), settleTimeout, running) {
			return errors.Join(fmt.Errorf("the supervisor did not start: see %s", logFile), cmd.Process.Kill())
		}
	}
	return nil
}

func (b *builtin) stop(ctx context.Context) error {
	for _, service := range []string{agentService, kvstoreService} {
		pid := supervisorOf(service)
		if pid == 0 {
			continue
		}
		_ = unix.Kill(pid, unix.SIGTERM) // It may just have exited.
		if !poll(ctx, 2*stopTimeout, func(context.Context) bool { return supervisorOf(service) == 0 }) {
			return fmt.Errorf("process %d, which runs clustermesh %s, did not stop", pid, service)
		}
	}
	return nil
}

func (b *builtin) output(context.Context) string {
	log, err := os.Open(logFile)
	if err != nil {
		return ""
	}
	defer log.Close()
	text, _ := io.ReadAll(io.NewSectionReader(log, b.logOffset, 1<<20))
	return string(text)
}

// Supervise runs a joined host's "agent" or "kvstore", and restarts it until ctx ends.
func Supervise(ctx context.Context, service string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	lock, err := lockFile(lockOf(service))
	if err != nil {
		return fmt.Errorf("lock %s: %w", lockOf(service), err)
	}
	defer lock.Close()
	runtime.LockOSThread() // Pdeathsig follows the thread.
	defer runtime.UnlockOSThread()
	for ; ctx.Err() == nil; wait.Sleep(ctx, restartDelay) {
		cmd := exec.CommandContext(ctx, program, argumentsOf(service)...)
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGTERM}
		cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGTERM) }
		cmd.WaitDelay = stopTimeout
		if err := cmd.Run(); ctx.Err() == nil {
			fmt.Fprintf(os.Stderr, "clustermesh %s has exited (%v); restarting it\n", service, err)
		}
	}
	return nil
}

func argumentsOf(service string) []string {
	if service == agentService {
		return []string{service, "--config", configFile}
	}
	args := []string{service, "--data-dir", stateDir + "/kvstore", "--pki", PKIDir}
	text, _ := os.ReadFile(kvstoreFile) // The command reports missing flags.
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, kvstoreArgs); ok {
			args = append(args, strings.Fields(strings.Trim(value, "\"\n"))...)
		}
	}
	return args
}
