package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// NamespaceDir returns the directory for network namespaces that outlive the agent.
// It is in the BPF file system, which an agent's container shares with the node in
// both directions, and which a reboot clears.
func NamespaceDir(pinDir string) string { return filepath.Join(pinDir, "netns") }

// PinNamespace creates a network namespace at a path in [NamespaceDir], in place
// of any previous one.
func PinNamespace(path string) error {
	if err := errors.Join(UnpinNamespace(path), os.MkdirAll(filepath.Dir(path), 0o700)); err != nil {
		return err
	}

	// The mount point must be a file, and only BPF objects are files here.
	file, err := ebpf.NewMap(&ebpf.MapSpec{Name: "netns", Type: ebpf.Array, KeySize: 4, ValueSize: 1, MaxEntries: 1})
	if err == nil {
		err = errors.Join(file.Pin(path), file.Close())
	}

	if err == nil {
		err = withNamespaceRestored(func() error {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return err
			}
			return unix.Mount("/proc/thread-self/ns/net", path, "", unix.MS_BIND, "")
		})
	}

	if err != nil {
		return errors.Join(fmt.Errorf("create network namespace %s: %w",
			path, err), UnpinNamespace(path))
	}
	return nil
}

// UnpinNamespace undoes [PinNamespace], if the path exists. The kernel then deletes
// the namespace's interfaces asynchronously.
func UnpinNamespace(path string) error {
	_ = unix.Unmount(path, unix.MNT_DETACH) // The removal fails if it is still mounted.
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove network namespace: %w", err)
	}
	return nil
}

// PruneNamespaces unpins the namespaces in dir, except for the paths in keep.
func PruneNamespaces(dir string, keep map[string]bool) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if path := filepath.Join(dir, e.Name()); !keep[path] {
			err = errors.Join(err, UnpinNamespace(path))
		}
	}
	return err
}
