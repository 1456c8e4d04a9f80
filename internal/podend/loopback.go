//go:build linux

package podend

import "fmt"

// RaiseLoopback brings up lo in the network namespace at path.
func RaiseLoopback(path string) error {
	pod, link, err := Open(path, "lo")
	if err != nil {
		return err
	}
	defer pod.Close()

	if err := pod.LinkSetUp(link); err != nil {
		return fmt.Errorf("bringing up lo in %s: %w", path, err)
	}
	return nil
}
