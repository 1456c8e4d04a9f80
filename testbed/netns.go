package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

// createdAttr is an xattr on /run/netns that records whether a bed created the
// "mount", or the "dir" too. It outlives that bed.
const createdAttr = "trusted.causeway.made"

// withNetnsDir runs fn while /run/netns exists and is locked against removal.
func withNetnsDir(ctx context.Context, fn func() error) error {
	for {
		if err := makeNetnsDir(); err != nil {
			return err
		}
		lock, err := lockDir(ctx, host.NetnsDir, unix.LOCK_EX)
		if errors.Is(err, fs.ErrNotExist) {
			continue // it was removed just now
		}
		if err != nil {
			return err
		}
		defer lock.unlock()
		if err := shareNetnsDir(); err != nil {
			return err
		}
		return fn()
	}
}

func makeNetnsDir() error {
	err := os.Mkdir(host.NetnsDir, 0o755)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err == nil {
		// A file system without such attributes only means that an empty directory stays.
		_ = unix.Setxattr(host.NetnsDir, createdAttr, []byte("dir"), 0)
	}
	return err
}

// shareNetnsDir makes /run/netns a shared mount of its own, as "ip netns add" does. Without it a later "ip netns
// add" would cover our namespaces with copies of themselves, which could then not be removed any more.
func shareNetnsDir() error {
	share := func() error { return unix.Mount("", host.NetnsDir, "none", unix.MS_SHARED|unix.MS_REC, "") }
	err := share()
	if errors.Is(err, unix.EINVAL) { // not a mount point yet
		// If we also created the directory, the xattr is already set.
		_ = unix.Setxattr(host.NetnsDir, createdAttr, []byte("mount"), unix.XATTR_CREATE)
		if err := unix.Mount(host.NetnsDir, host.NetnsDir, "none", unix.MS_BIND|unix.MS_REC, ""); err != nil {
			return fmt.Errorf("mounting %s on itself: %w", host.NetnsDir, err)
		}
		err = share()
	}
	if err != nil {
		return fmt.Errorf("making %s a shared mount: %w", host.NetnsDir, err)
	}
	return nil
}

// releaseNetnsDir undoes withNetnsDir once /run/netns is empty, unless another bed
// is starting.
func releaseNetnsDir() {
	buf := make([]byte, 16)
	n, err := unix.Getxattr(host.NetnsDir, createdAttr, buf)
	if err != nil {
		return
	}
	now, cancel := context.WithCancel(context.Background())
	cancel()
	lock, err := lockDir(now, host.NetnsDir, unix.LOCK_EX)
	if err != nil {
		return
	}
	defer lock.unlock()
	if entries, err := os.ReadDir(host.NetnsDir); err != nil || len(entries) > 0 {
		return
	}
	// The lock is a file open on the directory, which holds the mount.
	if err := unix.Unmount(host.NetnsDir, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return
	}
	if string(buf[:n]) == "dir" {
		os.Remove(host.NetnsDir)
	} else {
		_ = unix.Removexattr(host.NetnsDir, createdAttr)
	}
}

// createNS makes a named network namespace with its loopback up.
func createNS(name string) error {
	path := host.NetnsPath(name)
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDONLY, 0o444)
	if err != nil {
		return fmt.Errorf("creating the network namespace %s: %w", name, err)
	}
	f.Close()
	err = host.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		return unix.Mount("/proc/thread-self/ns/net", path, "none", unix.MS_BIND, "")
	})
	if err != nil {
		os.Remove(path)
		return fmt.Errorf("creating the network namespace %s: %w", name, err)
	}
	return host.WithHandle(name, loopbackUp)
}

// deleteNS removes a namespace's name, if it exists. The kernel frees the
// namespace when its last process exits.
func deleteNS(name string) error {
	path := host.NetnsPath(name)
	for {
		err := unix.Unmount(path, unix.MNT_DETACH)
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
			break // nothing is mounted on it any more
		}
		if err != nil {
			return fmt.Errorf("unmounting the network namespace %s: %w", name, err)
		}
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing the network namespace %s: %w", name, err)
	}
	return nil
}

// listNS returns the names of the bed's namespaces that exist.
func (l layout) listNS() ([]string, error) {
	entries, err := os.ReadDir(host.NetnsDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("listing network namespaces: %w", err)
	}
	var names []string
	for _, e := range entries {
		if l.ownsNS(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}
