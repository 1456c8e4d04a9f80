package main

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"
)

func newDrainCommand(e *env) *cobra.Command {
	var undo bool
	cmd := &cobra.Command{
		Use:   "drain",
		Short: "Stop sending new connections to this node's backends",
		Long: `Stop all clusters from sending new connections to this node's backends, before
maintenance or shutdown. Existing connections, pods and the agent are not affected. The
drain persists across agent restarts until you undo it.

If all of a Service's backends are drained or down, they stay in use.

Upgrading an agent does not require a drain.`,
		Example: `  clustermesh drain --node east/node1
  clustermesh drain --undo --node east/node1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := e.client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			began := time.Now()
			call, done := c.Drain, "out of service"
			if undo {
				call, done = c.Undrain, "back in service"
			}
			r, err := call(cmd.Context())
			if err != nil {
				return err
			}
			fmt.Fprintf(e.out, "%d backends on this node are %s; %d nodes acknowledged in %.2fs, and gossip will update the rest\n", r.Backends, done, r.Told, time.Since(began).Seconds())
			if !undo {
				fmt.Fprintln(e.out, "existing connections are kept; to undrain the node, run: clustermesh drain --undo")
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&undo, "undo", false, "return the backends to service")
	return cmd
}
