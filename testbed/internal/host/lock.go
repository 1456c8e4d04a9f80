package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// lockRetry is the polling interval for a contended lock.
const lockRetry = 20 * time.Millisecond

// FileLock is an flock; the kernel drops it when its holder dies.
type FileLock struct{ f *os.File }

// Unlock releases the lock, which may be nil.
func (l *FileLock) Unlock() {
	if l != nil {
		l.f.Close()
	}
}

// LockFile takes an flock on path, creating the file if it is missing; how is unix.LOCK_EX or
// unix.LOCK_SH. It waits until ctx ends. Should the file be removed while we wait, the error is os.ErrNotExist.
func LockFile(ctx context.Context, path string, how int) (*FileLock, error) {
	return lock(ctx, path, os.O_RDWR|os.O_CREATE, how)
}

// LockDir is LockFile for a directory; it makes none.
func LockDir(ctx context.Context, path string, how int) (*FileLock, error) {
	return lock(ctx, path, os.O_RDONLY|unix.O_DIRECTORY, how)
}

func lock(ctx context.Context, path string, flags, how int) (*FileLock, error) {
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err := unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
		switch {
		case err == nil:
			if !sameFile(f, path) {
				f.Close()
				return nil, &os.PathError{Op: "lock", Path: path, Err: os.ErrNotExist}
			}
			return &FileLock{f}, nil
		case errors.Is(err, unix.EINTR):
			continue
		case !errors.Is(err, unix.EWOULDBLOCK):
			f.Close()
			return nil, &os.PathError{Op: "lock", Path: path, Err: err}
		}
		select {
		case <-ctx.Done():
			f.Close()
			return nil, fmt.Errorf("waiting for another command to release the lock on %s: %w", path, ctx.Err())
		case <-time.After(lockRetry):
		}
	}
}

// sameFile reports whether path still names the file that f is open on.
func sameFile(f *os.File, path string) bool {
	a, err := f.Stat()
	if err != nil {
		return false
	}
	b, err := os.Stat(path)
	return err == nil && os.SameFile(a, b)
}
