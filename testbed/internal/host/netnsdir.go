package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// createdAttr is an xattr on /run/netns that records whether a bed created the
// "mount", or the "dir" too. It outlives that bed.
const createdAttr = "trusted.causeway.made"

// WithNetnsDir runs fn while /run/netns exists and is locked against removal.
func WithNetnsDir(ctx context.Context, fn func() error) error {
	for {
		if err := makeNetnsDir(); err != nil {
			return err
		}
		lock, err := LockDir(ctx, NetnsDir, unix.LOCK_EX)
		if errors.Is(err, fs.ErrNotExist) {
			continue // it was removed just now
		}
		if err != nil {
			return err
		}
		defer lock.Unlock()
		if err := shareNetnsDir(); err != nil {
			return err
		}
		return fn()
	}
}

func makeNetnsDir() error {
	err := os.Mkdir(NetnsDir, 0o755)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err == nil {
		// A file system without such attributes only means that an empty directory stays.
		_ = unix.Setxattr(NetnsDir, createdAttr, []byte("dir"), 0)
	}
	return err
}

// shareNetnsDir makes /run/netns a shared mount of its own, as "ip netns add" does. Without it a later "ip netns
// add" would cover our namespaces with copies of themselves, which could then not be removed any more.
func shareNetnsDir() error {
	share := func() error { return unix.Mount("", NetnsDir, "none", unix.MS_SHARED|unix.MS_REC, "") }
	err := share()
	if errors.Is(err, unix.EINVAL) { // not a mount point yet
		// If we also created the directory, the xattr is already set.
		_ = unix.Setxattr(NetnsDir, createdAttr, []byte("mount"), unix.XATTR_CREATE)
		if err := unix.Mount(NetnsDir, NetnsDir, "none", unix.MS_BIND|unix.MS_REC, ""); err != nil {
			return fmt.Errorf("mounting %s on itself: %w", NetnsDir, err)
		}
		err = share()
	}
	if err != nil {
		return fmt.Errorf("making %s a shared mount: %w", NetnsDir, err)
	}
	return nil
}

// ReleaseNetnsDir undoes WithNetnsDir once /run/netns is empty, unless another bed
// is starting.
func ReleaseNetnsDir() {
	buf := make([]byte, 16)
	n, err := unix.Getxattr(NetnsDir, createdAttr, buf)
	if err != nil {
		return
	}
	now, cancel := context.WithCancel(context.Background())
	cancel()
	lock, err := LockDir(now, NetnsDir, unix.LOCK_EX)
	if err != nil {
		return
	}
	defer lock.Unlock()
	if entries, err := os.ReadDir(NetnsDir); err != nil || len(entries) > 0 {
		return
	}
	// The lock is a file open on the directory, which holds the mount.
	if err := unix.Unmount(NetnsDir, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return
	}
	if string(buf[:n]) == "dir" {
		os.Remove(NetnsDir)
	} else {
		_ = unix.Removexattr(NetnsDir, createdAttr)
	}
}

// CreateNS makes a named network namespace. A bed makes its first within WithNetnsDir.
func CreateNS(name string) error {
	path := NetnsPath(name)
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDONLY, 0o444)
	if err != nil {
		return fmt.Errorf("creating the network namespace %s: %w", name, err)
	}
	f.Close()
	err = OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		return unix.Mount("/proc/thread-self/ns/net", path, "none", unix.MS_BIND, "")
	})
	if err != nil {
		os.Remove(path)
		return fmt.Errorf("creating the network namespace %s: %w", name, err)
	}
	return nil
}
