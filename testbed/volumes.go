package testbed

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"
)

// The controller manager provisions persistent volumes in the fixed path
// /tmp/hostpath_pv. It gets a directory of the bed as /tmp, so that all kubelets
// share the volumes and they are removed with the bed.

// volumesPath is the volumes' directory as the controller manager sees it.
const volumesPath = "/tmp/hostpath_pv"

// volumes returns the directory mounted at the controller manager's /tmp.
func (l kubeLayout) volumes(cluster string) string { return l.kubernetes(cluster, "tmp") }

// mountVolumes gives the calling thread's mount namespace a cluster's volumes. The
// bed itself stays visible if it is in /tmp too.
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

// withMounts runs mount and then fn on a thread with its own mount namespace. The
// thread exits afterwards.
func withMounts(mount, fn func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked once it has private mounts
		if unix.Gettid() == unix.Getpid() {
			// The main thread cannot exit, and /proc/self would show its mounts. Keep it
			// locked, so that another thread does the work.
			err := withMounts(mount, fn)
			runtime.UnlockOSThread()
			done <- err
			return
		}
		done <- func() error {
			if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
				return fmt.Errorf("creating a mount namespace: %w", err)
			}
			// Unmounts propagate from the host, but not to it.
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

// attachedPath is the directory of a node in which its storage driver attaches
// volumes. It is on the node's own disk.
const attachedPath = "/var/lib/causeway/testbed-disks"

// DriverClass is the StorageClass of [StorageDriver].
const DriverClass = "network-disks"

// StorageDriver returns the manifest of a storage driver for a bare test-bed, with
// one volume. As with EBS, the volume outlives nodes, and a node can mount it only
// after the driver's pod there has attached it. That pod needs the pod network and
// cluster DNS, and tolerates no taint.
func StorageDriver(b *Bed, cluster, namespace string) (manifest string, err error) {
	disk := filepath.Join(b.kube().volumes(cluster), "disk")
	if err := os.MkdirAll(disk, 0o700); err != nil {
		return "", err
	}
	return fmt.Sprintf(`
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: %[1]s}
provisioner: kubernetes.io/no-provisioner
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  storageClassName: %[1]s
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  hostPath: {path: %[2]s/disk, type: Directory}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: disk-driver, namespace: %[3]s}
spec:
  selector: {matchLabels: {app: disk-driver}}
  template:
    metadata: {labels: {app: disk-driver}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: driver
        image: agnhost
        command: [sh, -c, "until getent hosts kubernetes.default; do sleep 1; done; ln -sfn %[4]s /disks/disk; exec sleep 1d"]
        volumeMounts: [{name: disks, mountPath: /disks}]
      volumes: [{name: disks, hostPath: {path: %[2]s, type: DirectoryOrCreate}}]
`, DriverClass, attachedPath, namespace, disk), nil
}
