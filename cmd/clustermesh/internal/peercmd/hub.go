package peercmd

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewHubCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("hub", "Relay between peers that cannot reach each other", `  clustermesh hub allow west north
  clustermesh hub list
  clustermesh hub deny north`,
		newHubAllowCommand(e), newHubDenyCommand(e), newHubListCommand(e))
}

func newHubAllowCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "allow PEER...",
		Short: "Let peers connect to each other through this cluster",
		Long: `Let each PEER reach the other allowed peers through this cluster's transit nodes. They
must be connected with this cluster on the transit path.

This connects nobody. Two allowed peers also have to agree: one runs
"clustermesh token create --via HUB", and the other "clustermesh connect TOKEN --via HUB".
This cluster cannot decrypt their traffic, and must never see their token.

For a peer with a Peering resource, set its spec.relay instead.`,
		Example:           "  clustermesh hub allow west north",
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: completeEveryPeer(e),
		RunE:              setRelay(e, true, "%s may connect to the other allowed peers through this cluster\n"),
	}
}

func newHubDenyCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "deny PEER...",
		Short: "Stop relaying for peers",
		Long: `Stop relaying between each PEER and the other peers, even with the setting transit.hub.
Their traffic through this cluster stops at once, and resumes if you allow them again.
They stay connected with this cluster, and stay denied if they reconnect.

The command fails, and names the nodes, if some have not applied it within 10 s.`,
		Example:           "  clustermesh hub deny north",
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: completeEveryPeer(e),
		RunE:              setRelay(e, false, "this cluster does not relay for %s\n"),
	}
}

// completeEveryPeer is CompletePeers for any number of arguments.
func completeEveryPeer(e *cli.Env) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
		return e.CompletePeers()(cmd, nil, typed)
	}
}

// setRelay returns the action of hub allow or deny. done has a verb for the peer.
func setRelay(e *cli.Env, allow bool, done string) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, peers []string) error {
		c, err := e.AdminClient(cmd)
		if err != nil {
			return err
		}
		defer c.Close()
		var failures []error // One peer's failure must not keep another from being denied.
		var stored []string
		for _, peer := range peers {
			err := c.SetRelay(cmd.Context(), peer, api.RelayRequest{Allow: allow})
			rejected, _ := errors.AsType[*api.Error](err)
			switch {
			case err == nil:
				stored = append(stored, peer)
			case rejected == nil:
				return err
			default:
				failures = append(failures, err)
			}
		}
		for _, peer := range stored {
			if err := awaitNodes(cmd.Context(), c, peer); err != nil {
				failures = append(failures, err)
			} else {
				fmt.Fprintf(e.Out, done, render.Printable(peer))
			}
		}
		return errors.Join(failures...)
	}
}

func newHubListCommand(e *cli.Env) *cobra.Command {
	return cli.Query[[]api.Peer]{
		Use:   "list",
		Short: "List the peers that this cluster relays for",
		Long: `List the peers that may reach each other through this cluster. On a transit node, it
also shows what that node has relayed since its transit process started.`,
		Example: "  clustermesh hub list\n  clustermesh hub list -o json",
		Get: func(c *api.Client, ctx context.Context) ([]api.Peer, error) {
			peers, err := c.Peers(ctx)
			return slices.DeleteFunc(peers, func(p api.Peer) bool { return p.Transit == nil || !p.Transit.Spoke }), err
		},
		Print: func(p *render.Printer, peers []api.Peer) {
			t := render.NewTable("PEER", "STATE", "PATH", "BYTES FROM", "BYTES TO", "STREAMS TO")
			for _, x := range peers {
				t.Add(x.Name, x.State, x.PathText(), fmt.Sprint(x.Transit.RelayedFromBytes),
					fmt.Sprint(x.Transit.RelayedToBytes), fmt.Sprint(x.Transit.RelayedStreams))
			}
			t.Status = 1
			p.Table(t)
		},
	}.Command(e)
}
