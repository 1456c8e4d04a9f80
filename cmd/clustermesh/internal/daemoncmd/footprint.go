//go:build linux && !client

package daemoncmd

import (
	"causeway/cmd/clustermesh/internal/heap"

	"github.com/spf13/cobra"
)

// trimMemory frees what a long-running command does not need: the other commands,
// and garbage while it is idle.
func trimMemory(c *cobra.Command) {
	c.Root().ResetCommands()
	go heap.TrimWhenIdle(c.Context())
}
