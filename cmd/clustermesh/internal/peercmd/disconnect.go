package peercmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewDisconnectCommand(e *cli.Env) *cobra.Command {
	var force bool
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "disconnect NAME",
		Short: "Disconnect a peer cluster",
		Long: `Revoke a peer's access to this cluster's etcd and remove its addresses, Services and
routes. This needs only the local etcd, so it works even if the peer is unreachable, and
takes less than a second if the peer is nearby. Once notified, the peer shows this cluster
as "left".

The cluster keeps its scope if it reconnects, and other peers can no longer introduce it:
see "clustermesh peers forget".

Disconnecting a cluster that is not a peer succeeds.

Exit codes:
  0  the cluster is no longer a peer on any node
  1  failed, or the named nodes have not applied it within 10 s
  2  usage error, or no agent found`,
		Example: `  clustermesh disconnect west
  clustermesh disconnect west --force --node east/node1`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError("specify exactly one cluster to disconnect: see clustermesh peers")
			}
			return nil
		},
		ValidArgsFunction: e.CompletePeers(),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			r, err := c.Disconnect(cmd.Context(), args[0], force)
			if err != nil {
				return err
			}
			if !r.Known {
				namePeers(cmd.Context(), e, c, args[0])
			}
			lagging := awaitNodes(cmd.Context(), c, args[0])
			if f != render.FormatTable {
				return errors.Join(render.Encode(e.Out, f, r, false), lagging)
			}
			fmt.Fprintln(e.Out, render.Printable(disconnectText(args[0], r)))
			return lagging
		},
	}
	e.OutputFlag(cmd, &f)
	cmd.Flags().BoolVar(&force, "force", false, "do not notify the peer")
	return cmd
}

// namePeers reveals a mistyped name, which is no error because a disconnect can be
// repeated.
func namePeers(ctx context.Context, e *cli.Env, c *api.Client, unknown string) {
	peers, _ := c.Peers(ctx)
	var names []string
	for _, p := range peers {
		names = append(names, p.Name)
	}
	if len(names) > 0 {
		e.Warnf("there is no peer %q: this cluster has %s",
			unknown, render.Printable(strings.Join(names, ", ")))
	}
}

// disconnectText describes the result of a disconnect.
func disconnectText(name string, r *api.DisconnectResult) string {
	if !r.Known {
		return fmt.Sprintf("%s is not a peer: nothing to do", name)
	}
	text := fmt.Sprintf("disconnected from %s in %.2fs; ", name, r.Took/1000)
	switch {
	case r.Told:
		return text + "the peer was notified"
	case r.Reason != "":
		return text + fmt.Sprintf("the peer could not be notified (%s) and will find out on its next request", r.Reason)
	}
	return text + "the peer was not notified and will find out on its next request"
}
