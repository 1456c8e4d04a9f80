package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

// mount is a line of /proc/self/mountinfo, see proc(5).
type mount struct {
	point  string
	fstype string
}

func readMounts() ([]mount, error) {
	b, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, err
	}
	return parseMounts(string(b)), nil
}

func parseMounts(info string) []mount {
	var mounts []mount
	for line := range strings.Lines(info) {
		head, tail, ok := strings.Cut(line, " - ")
		fields := strings.Fields(head)
		rest := strings.Fields(tail)
		if !ok || len(fields) < 5 || len(rest) == 0 {
			continue
		}
		mounts = append(mounts, mount{point: unescapeMount(fields[4]), fstype: rest[0]})
	}
	return mounts
}

// unescapeMount decodes the octal escapes of blanks and backslashes in mountinfo.
func unescapeMount(s string) string {
	for i := 0; i+3 < len(s); i++ {
		if s[i] != '\\' {
			continue
		}
		if n, err := strconv.ParseUint(s[i+1:i+4], 8, 8); err == nil {
			s = s[:i] + string([]byte{byte(n)}) + s[i+4:]
		}
	}
	return s
}

func isMountPoint(path string) (bool, error) {
	mounts, err := readMounts()
	return slices.ContainsFunc(mounts, func(m mount) bool { return m.point == path }), err
}

// preparePinDir creates a node's /sys/fs/bpf. As in a container, it is a shared
// mount without a BPF file system, unless something other than the agent needs one.
func preparePinDir(c *ClusterState, dir string) error {
	if c.network().needsBPFFS {
		return mountBPF(dir)
	}
	return mountShared(dir)
}

// mountBPF mounts a bpf file system of its own at dir, unless there is one.
func mountBPF(dir string) error {
	if mounted, err := isMountPoint(dir); err != nil || mounted {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := unix.Mount("causeway", dir, "bpf", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0700"); err != nil {
		return fmt.Errorf("mounting a bpf file system at %s: %w; the kernel needs CONFIG_BPF_SYSCALL", dir, err)
	}
	if err := unix.Mount("", dir, "none", unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("making the mount %s private: %w", dir, err)
	}
	return nil
}

// mountShared makes dir a mount with a peer group of its own, unless it is a mount.
func mountShared(dir string) error {
	if mounted, err := isMountPoint(dir); err != nil || mounted {
		return err
	}
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	for _, flags := range []uintptr{unix.MS_BIND, unix.MS_PRIVATE, unix.MS_SHARED} {
		if err := unix.Mount(dir, dir, "", flags, ""); err != nil {
			return fmt.Errorf("making %s a shared mount: %w", dir, err)
		}
	}
	return nil
}

// unmountBelow removes all mounts in dir.
func unmountBelow(ctx context.Context, dir string) error {
	points, err := mountsBelow(dir)
	for _, point := range points {
		err = errors.Join(err, unmount(ctx, point))
	}
	return err
}

// mountsBelow returns the mount points in dir, the innermost and newest first.
func mountsBelow(dir string) ([]string, error) {
	mounts, err := readMounts()
	if err != nil {
		return nil, err
	}
	var points []string
	for _, m := range slices.Backward(mounts) {
		if strings.HasPrefix(m.point, dir+"/") {
			points = append(points, m.point)
		}
	}
	slices.SortStableFunc(points, func(a, b string) int { return strings.Count(b, "/") - strings.Count(a, "/") })
	return points, nil
}

// unmount removes the mounts that are stacked at point. One that stays busy is
// detached lazily.
func unmount(ctx context.Context, point string) error {
	for {
		err := host.RetryBusy(ctx, func() error { return unix.Unmount(point, 0) })
		if errors.Is(err, unix.EBUSY) {
			err = unix.Unmount(point, unix.MNT_DETACH)
		}
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("unmounting %s: %w", point, err)
		}
	}
}

// withMountsSharing is withMounts, except that later mounts on dir reach the host.
func withMountsSharing(dir string, mount, fn func() error) error {
	if dir == "" {
		return withMounts(mount, fn)
	}

	// A clone stays in the peer group, which the namespace's own copy leaves.
	tree, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("cloning the mount %s: %w", dir, err)
	}
	defer unix.Close(tree)

	return withMounts(func() error {
		if err := unix.MoveMount(tree, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return fmt.Errorf("attaching the mount %s: %w", dir, err)
		}
		return mount()
	}, fn)
}
