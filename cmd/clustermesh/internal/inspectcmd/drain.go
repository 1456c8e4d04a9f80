package inspectcmd

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/validate"
	"causeway/observe/api"
)

func NewDrainCommand(e *cli.Env) *cobra.Command {
	var undo, shutdown bool
	var cluster string
	cmd := &cobra.Command{
		Use:   "drain",
		Short: "Stop sending new connections to a node's or a cluster's backends",
		Long: `Stop all clusters from sending new connections to this node's backends, before
maintenance or shutdown. Existing connections, pods and the agent are not affected. The
drain persists across agent restarts until you undo it. With a context, --node selects the node.

With --cluster, move the whole cluster's share of all global Services to the other
clusters instead. NAME must be the cluster that the command connects to. Its own clients
move too, and its other Services are not affected.

With --shutdown, the drain lasts only until the agent restarts, and the command waits up to
10 s for the connections to the host's exposed servers. systemd runs it on a joined host.

If all of a Service's backends are drained or down, they stay in use.

Upgrading an agent does not require a drain.`,
		Example: `  clustermesh drain --node east/node1
  clustermesh drain --undo --node east/node1
  clustermesh drain --cluster east --context east
  clustermesh drain --undo --cluster east --context east`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// An empty name, as from an unset variable, must not drain a node.
			whole := cmd.Flags().Changed("cluster")
			if err := validate.Name("cluster", cluster); whole && err != nil {
				return cli.UsageError("--cluster: %v", err)
			}
			if e.AsksCluster(cmd) && !whole {
				return cli.UsageError("a context does not say what to drain: add --node NAME, or --cluster NAME for all nodes")
			}

			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if shutdown {
				r, err := c.DrainForShutdown(cmd.Context())
				if err == nil {
					fmt.Fprintf(e.Out, "this node is drained until its agent restarts; %d connections are still open\n", r.Open)
				}
				return err
			}
			if whole {
				r, err := c.DrainCluster(cmd.Context(), cluster, !undo)
				if err == nil {
					show := cli.ShowImports(cmd.Context(), c)
					for i, name := range r.Remaining {
						r.Remaining[i] = show(name)
					}
					printClusterDrain(e, r, e.AgentFlags(cmd))
				}
				return err
			}
			began := time.Now()
			call := c.Drain
			done := "out of service"
			if undo {
				call = c.Undrain
				done = "back in service"
			}
			r, err := call(cmd.Context())
			if err != nil {
				return err
			}
			fmt.Fprintf(e.Out, "%d backends on this node are %s; %d nodes acknowledged in %.2fs, and gossip will update the rest\n", r.Backends, done, r.Told, time.Since(began).Seconds())
			if !undo {
				fmt.Fprintln(e.Out, "existing connections are kept; to undrain the node, run: clustermesh drain --undo"+e.AgentFlags(cmd))
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&undo, "undo", false, "return the backends to service")
	cmd.Flags().StringVar(&cluster, "cluster", "", "drain the whole cluster `NAME` instead of one node")
	cmd.Flags().BoolVar(&shutdown, "shutdown", false, "drain until the agent restarts, and wait for open connections")
	_ = cmd.RegisterFlagCompletionFunc("cluster", e.CompleteOwnCluster()) // The flag exists.
	cmd.MarkFlagsMutuallyExclusive("shutdown", "undo")
	cmd.MarkFlagsMutuallyExclusive("shutdown", "cluster")
	return cmd
}

func printClusterDrain(e *cli.Env, r *api.ClusterDrainResult, agentFlags string) {
	name := render.Printable(r.Cluster)
	switch {
	case r.Drained:
		state := "is drained"
		if !r.Changed {
			state = "was already drained"
		}
		fmt.Fprintf(e.Out, "cluster %s %s: new connections to %d of its %d global Services go to other clusters\n", name, state, r.Services-len(r.Remaining), r.Services)
		fmt.Fprintf(e.Out, "existing connections are kept; to undrain the cluster, run: clustermesh drain --undo --cluster %s%s\n", name, agentFlags)
		if len(r.Remaining) > 0 {
			e.Warnf("%s keeps serving Services that have no ready backend elsewhere: %s", name, render.Printable(strings.Join(r.Remaining, ", ")))
		}
		if len(r.Mirrored) > 0 {
			e.Warnf("ingress controllers in %s that read the EndpointSlices of %s keep using local pods too: "+
				"point them at the cluster IP (docs/use/examples.md#other-ingress-controllers), or scale the pods down",
				name, render.Printable(strings.Join(r.Mirrored, ", ")))
		}
	case r.Changed:
		fmt.Fprintf(e.Out, "cluster %s is back in service for its %d global Services\n", name, r.Services)
	default:
		fmt.Fprintf(e.Out, "cluster %s is not drained\n", name)
	}
	for _, peer := range r.UnreachablePeers {
		e.Warnf("peer %s is not connected, so it may apply this only after it reconnects", render.Printable(peer))
	}
}
