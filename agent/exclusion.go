package agent

import (
	"os"
	"path/filepath"

	"causeway/agent/internal/statefile"
)

// These files in the state directory exist while the Node is excluded from external
// load balancers, or is cordoned. A restarted agent goes by them until it has read
// the Node, so that it takes neither addresses nor transit links for a moment.
const excludedFile, cordonedFile = "excluded", "cordoned"

func (c *Config) wasExcluded() bool { return c.hasNodeMark(excludedFile) }

func (c *Config) hasNodeMark(file string) bool {
	_, err := os.Stat(filepath.Join(c.StateDir, file))
	return err == nil && c.Kubernetes.Enabled()
}

func (c *Config) saveNodeMark(file string, set bool) error {
	return statefile.Mark(filepath.Join(c.StateDir, file), set)
}
