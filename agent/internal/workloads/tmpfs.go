package workloads

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// mountTmpfs mounts a new tmpfs at dir, and returns it with its device number.
// It never reuses a mount: the SPIFFE CSI driver's is one directory for all pods.
func mountTmpfs(dir string) (*os.Root, uint64, error) {
	if err := removeMount(dir); err != nil {
		return nil, 0, err
	}
	if err := os.Mkdir(dir, 0o750); err != nil {
		return nil, 0, fmt.Errorf("%w; check that Causeway has the kubelet's root directory (--kubelet-dir)", err)
	}
	// The size is a limit, with room for the largest bundles of 255 peers.
	const flags = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	if err := unix.Mount("causeway-svid", dir, "tmpfs", flags, "mode=0755,size=160m"); err != nil {
		return nil, 0, fmt.Errorf("mount a tmpfs at %s: %w", dir, err)
	}
	device, err := tmpfsDevice(dir)
	if err != nil {
		return nil, 0, err
	}
	root, err := os.OpenRoot(dir)
	return root, device, err
}

// reopenTmpfs opens what mountTmpfs has mounted, unless it is gone.
func reopenTmpfs(dir string, device uint64) (*os.Root, error) {
	if now, err := tmpfsDevice(dir); err != nil {
		return nil, err
	} else if now != device {
		return nil, errors.New("another file system is mounted there")
	}
	return os.OpenRoot(dir)
}

// tmpfsDevice returns the device number of the tmpfs that is mounted at dir.
func tmpfsDevice(dir string) (uint64, error) {
	var own, parent unix.Stat_t
	var kind unix.Statfs_t
	if err := errors.Join(unix.Lstat(dir, &own), unix.Stat(dir+"/..", &parent), unix.Statfs(dir, &kind)); err != nil {
		return 0, fmt.Errorf("stat %s: %w", dir, err)
	}
	if own.Dev == parent.Dev || kind.Type != unix.TMPFS_MAGIC {
		return 0, fmt.Errorf("no tmpfs is mounted at %s", dir)
	}
	return own.Dev, nil
}

// removeMount unmounts and removes dir, if it exists. It deletes no contents,
// which may be another driver's.
func removeMount(dir string) error {
	for {
		err := unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
			break
		}
		if err != nil {
			return fmt.Errorf("unmount %s: %w", dir, err)
		}
	}
	if err := os.Remove(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
