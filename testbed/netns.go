package testbed

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

// createNS makes a named network namespace with its loopback up.
func createNS(name string) error {
	if err := host.CreateNS(name); err != nil {
		return err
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
