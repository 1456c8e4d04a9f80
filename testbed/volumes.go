package testbed

import (
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// Persistent volumes of a cluster's Kubernetes are directories that its controller-manager makes in /tmp/hostpath_pv of its machine, and cannot be told to make elsewhere. So that
// they are the bed's, go with it and are the same on all nodes, it has a directory of the bed as /tmp, and kubelets look there for them.

// volumesPath is where volumes are for the controller-manager.
const volumesPath = "/tmp/hostpath_pv"

// volumes is what a cluster's controller-manager has as /tmp.
func (l kubeLayout) volumes(cluster string) string { return l.kubernetes(cluster, "tmp") }

// mountVolumes gives the calling thread's mount namespace a cluster's volumes. The bed itself stays to be seen if it lies in /tmp too.
func (l kubeLayout) mountVolumes(cluster string) error {
	bed, err := unix.OpenTree(unix.AT_FDCWD, l.dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("opening %s: %w", l.dir, err)
	}
	defer unix.Close(bed)
	if err := unix.Mount(l.volumes(cluster), "/tmp", "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("mounting the volumes of cluster %s: %w", cluster, err)
	}
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return err
	}
	if err := unix.MoveMount(bed, "", unix.AT_FDCWD, l.dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mounting %s: %w", l.dir, err)
	}
	return nil
}

// withMounts runs fn on a thread that has a mount namespace of its own, with what mount mounts in it. The thread ends with fn.
func withMounts(mount, fn func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // and not unlocked where it gets mounts
		if unix.Gettid() == unix.Getpid() {
			// The main thread would stay for good, with its mounts, and /proc/self tell of these. While it is held here, another one does it.
			err := withMounts(mount, fn)
			runtime.UnlockOSThread()
			done <- err
			return
		}
		done <- func() error {
			if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
				return fmt.Errorf("creating a mount namespace: %w", err)
			}
			// What is unmounted on the machine later goes here too; not the other way round.
			if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
				return fmt.Errorf("making the process's mounts private: %w", err)
			}
			if err := mount(); err != nil {
				return err
			}
			return fn()
		}()
	}()
	return <-done
}
