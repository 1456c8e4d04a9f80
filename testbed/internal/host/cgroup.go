package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func MakeCgroup(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("creating the cgroup %s: %w", dir, err)
	}
	return nil
}

// KillCgroup kills all processes in dir and its descendants, and waits for them
// to exit. The cgroups remain usable. A missing cgroup is not an error.
func KillCgroup(ctx context.Context, dir string) error {
	err := os.WriteFile(filepath.Join(dir, "cgroup.kill"), []byte("1"), 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("killing the processes of %s: %w", dir, err)
	}
	if err := WaitEmpty(ctx, dir); err != nil {
		return err
	}
	return renewCgroup(ctx, dir)
}

// CgroupPopulated reports whether dir or a descendant contains a process.
func CgroupPopulated(dir string) (bool, error) {
	b, err := os.ReadFile(filepath.Join(dir, "cgroup.events"))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) {
		return false, nil
	}
	return strings.Contains(string(b), "populated 1"), err
}

// WaitEmpty waits until no process is left in dir and below; the kernel signals a change of cgroup.events by POLLPRI.
func WaitEmpty(ctx context.Context, dir string) error {
	f, err := os.Open(filepath.Join(dir, "cgroup.events"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	buf := make([]byte, 256)
	for {
		n, err := f.ReadAt(buf, 0)
		if errors.Is(err, unix.ENODEV) || strings.Contains(string(buf[:n]), "populated 0") {
			return nil
		}
		if n == 0 && err != nil {
			return fmt.Errorf("watching %s: %w", dir, err)
		}
		if ctx.Err() != nil {
			return fmt.Errorf("processes %s of the cgroup %s did not exit: %w", PidsOf(dir), dir, ctx.Err())
		}
		// Short, because ctx may end meanwhile.
		unix.Poll([]unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLPRI}}, 50)
	}
}

// PidsOf lists the processes in dir and below, for messages.
func PidsOf(dir string) string {
	var pids []string
	filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Name() == "cgroup.procs" {
			b, _ := os.ReadFile(path)
			pids = append(pids, strings.Fields(string(b))...)
		}
		return nil
	})
	return strings.Join(pids, ", ")
}

// renewCgroup replaces the innermost cgroups of dir by new ones. Since Linux 6.15
// a process that is cloned into a cgroup that was ever killed may be killed too:
// clone compares the kill counts of the source and target cgroups.
func renewCgroup(ctx context.Context, dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	leaf := true
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		leaf = false
		if err := renewCgroup(ctx, filepath.Join(dir, e.Name())); err != nil {
			return err
		}
	}
	if !leaf {
		return nil
	}
	if err := RetryBusy(ctx, func() error { return unix.Rmdir(dir) }); err != nil {
		return fmt.Errorf("recreating the cgroup %s: %w", dir, err)
	}
	return MakeCgroup(dir)
}

// RemoveCgroup removes dir and every cgroup below it; their processes must be gone.
func RemoveCgroup(ctx context.Context, dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.IsDir() {
			if err := RemoveCgroup(ctx, filepath.Join(dir, e.Name())); err != nil {
				return err
			}
		}
	}
	if err := WaitEmpty(ctx, dir); err != nil {
		return err
	}
	if err := RetryBusy(ctx, func() error { return unix.Rmdir(dir) }); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing the cgroup %s: %w", dir, err)
	}
	return nil
}

// RetryBusy retries fn while it fails with EBUSY, for up to busyTimeout.
func RetryBusy(ctx context.Context, fn func() error) error {
	deadline := time.Now().Add(busyTimeout)
	for {
		err := fn()
		if !errors.Is(err, unix.EBUSY) || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// busyTimeout is how long a released resource may stay busy during kernel cleanup.
const busyTimeout = time.Second
