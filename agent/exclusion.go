package agent

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"causeway/agent/statefile"
)

// exclusionFile exists while the Node is excluded from external load balancers.
// A restarted agent goes by it until it has read the Node, so that it takes
// neither addresses nor transit links for a moment.
func (c *Config) exclusionFile() string { return filepath.Join(c.StateDir, "excluded") }

func (c *Config) wasExcluded() bool {
	_, err := os.Stat(c.exclusionFile())
	return err == nil && c.Kubernetes.Enabled()
}

func (c *Config) saveExcluded(excluded bool) error {
	if excluded {
		return statefile.Write(c.exclusionFile(), nil)
	}
	if err := os.Remove(c.exclusionFile()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
