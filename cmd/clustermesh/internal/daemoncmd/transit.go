//go:build linux && !client

package daemoncmd

import (
	"log/slog"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/unroot"
	"causeway/tunnel/transit/relay"

	"github.com/spf13/cobra"
)

// NewTransitCommand is the process that an agent starts for transit. BUILD only
// lets a later agent see whether the process is outdated.
func NewTransitCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "transit DIR BUILD",
		Short:   "Run a node's transit process until SIGTERM or the removal of its configuration",
		Example: "  clustermesh transit /var/lib/causeway/transit dev",
		Hidden:  true,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 {
				return cli.UsageError("expected a directory and a build ID")
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			// Replace the agent's timer slack. That needs root, and survives the restart.
			if !unroot.Restarted() {
				if err := setTimerSlack(kernelTimerSlack); err != nil {
					return err
				}
			}
			trimMemory(c)
			go adaptGOMAXPROCS(c.Context())
			return relay.RunUnprivileged(c.Context(), args[0], slog.New(slog.NewTextHandler(e.Err, nil)))
		},
	}
}
