package testbed

import (
	"context"

	"golang.org/x/sys/unix"

	"causeway/testbed/internal/host"
)

// operate locks the bed's directory for one operation: exclusive for those that
// make or remove the bed, shared for those that work within it. Without a directory the error is os.ErrNotExist.
func (l layout) operate(ctx context.Context, exclusive bool) (*host.FileLock, error) {
	how := unix.LOCK_SH
	if exclusive {
		how = unix.LOCK_EX
	}
	return host.LockDir(ctx, l.dir, how)
}
