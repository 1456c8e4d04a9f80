package testbed

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// dirAttr is an xattr on the bed's cgroup that holds the bed's directory. It
// identifies the owner, and lets a process in a namespace find its bed.
const dirAttr = "trusted.causeway.dir"

// findCgroupMount returns the host's cgroup v2 mount point, or "".
func findCgroupMount() (string, error) {
	mounts, err := readMounts()
	if err != nil {
		return "", err
	}
	for _, m := range mounts {
		// Another test-bed's private mount goes away with it.
		if _, err := os.Stat(filepath.Join(filepath.Dir(m.point), ".causeway-testbed")); m.fstype == "cgroup2" && err != nil {
			return m.point, nil
		}
	}
	return "", nil
}

// cgroupMount returns the cgroup2 mount that the bed uses: the machine's, or one of its own, mounted if need be.
func (l layout) cgroupMount() (string, error) {
	mount, err := findCgroupMount()
	if err != nil || mount != "" {
		return mount, err
	}
	own := l.ownCgroupMount()
	if mounted, err := isMountPoint(own); err != nil || mounted {
		return own, err
	}
	if err := os.MkdirAll(own, 0o700); err != nil {
		return "", err
	}
	if err := unix.Mount("causeway", own, "cgroup2", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return "", fmt.Errorf("cgroup v2 is not mounted on this machine, and mounting it at %s failed (%w); the kernel needs CONFIG_CGROUPS and CONFIG_CGROUP_BPF", own, err)
	}
	return own, nil
}

// makeCgroupRoot creates the bed's cgroup and records its owner.
func (l layout) makeCgroupRoot(root string) error {
	if err := os.Mkdir(root, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("creating the cgroup %s: %w", root, err)
	}
	if _, err := os.Stat(filepath.Join(root, "cgroup.kill")); err != nil {
		os.Remove(root)
		return errors.New("this kernel's cgroups have no cgroup.kill; Linux 5.14 or newer is needed")
	}
	if err := unix.Setxattr(root, dirAttr, []byte(l.dir), 0); err != nil {
		return fmt.Errorf("marking the cgroup %s: %w", root, err)
	}
	return nil
}

// cgroupOwner returns the directory of the bed that owns a cgroup, or "".
func cgroupOwner(root string) string {
	buf := make([]byte, unix.PathMax)
	n, err := unix.Getxattr(root, dirAttr, buf)
	if err != nil {
		return ""
	}
	return string(buf[:n])
}
