package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"causeway/agent/api"

	"github.com/spf13/cobra"
)

func newHubCommand(e *env) *cobra.Command {
	return family("hub", "Relay between peers that cannot reach each other", `  clustermesh hub allow west north
  clustermesh hub list
  clustermesh hub deny north`,
		newHubAllowCommand(e), newHubDenyCommand(e), newHubListCommand(e))
}

func newHubAllowCommand(e *env) *cobra.Command {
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
		ValidArgsFunction: e.completeEveryPeer(),
		RunE:              e.setRelay(true, "%s may connect to the other allowed peers through this cluster\n"),
	}
}

func newHubDenyCommand(e *env) *cobra.Command {
	return &cobra.Command{
		Use:   "deny PEER...",
		Short: "Stop relaying for peers",
		Long: `Stop relaying between each PEER and the other peers, even with the setting transit.hub.
Their traffic through this cluster stops at once, and resumes if you allow them again.
They stay connected with this cluster.`,
		Example:           "  clustermesh hub deny north",
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: e.completeEveryPeer(),
		RunE:              e.setRelay(false, "this cluster does not relay for %s\n"),
	}
}

// completeEveryPeer is completePeers for any number of arguments.
func (e *env) completeEveryPeer() cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
		return e.completePeers()(cmd, nil, typed)
	}
}

// setRelay returns the action of hub allow or deny. done has a verb for the peer.
func (e *env) setRelay(allow bool, done string) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, peers []string) error {
		c, err := e.adminClient(cmd)
		if err != nil {
			return err
		}
		defer c.Close()
		var failures []error // One peer's failure must not keep another from being denied.
		for _, peer := range peers {
			err := c.SetRelay(cmd.Context(), peer, api.RelayRequest{Allow: allow})
			rejected, _ := errors.AsType[*api.Error](err)
			switch {
			case err == nil:
				fmt.Fprintf(e.out, done, printable(peer))
			case rejected == nil:
				return err
			case rejected.Status == http.StatusNotFound || rejected.Status == http.StatusMethodNotAllowed:
				return errors.New("this cluster cannot be a hub: upgrade it to 0.4.0 or later")
			default:
				failures = append(failures, err)
			}
		}
		return errors.Join(failures...)
	}
}

func newHubListCommand(e *env) *cobra.Command {
	return query[[]api.Peer]{
		use:   "list",
		short: "List the peers that this cluster relays for",
		long: `List the peers that may reach each other through this cluster. On a transit node, it
also shows what that node has relayed since its transit process started.`,
		example: "  clustermesh hub list\n  clustermesh hub list -o json",
		get: func(c *api.Client, ctx context.Context) ([]api.Peer, error) {
			peers, err := c.Peers(ctx)
			return slices.DeleteFunc(peers, func(p api.Peer) bool { return p.Transit == nil || !p.Transit.Spoke }), err
		},
		print: func(p *printer, peers []api.Peer) {
			t := newTable("PEER", "STATE", "PATH", "BYTES FROM", "BYTES TO", "STREAMS TO")
			for _, x := range peers {
				t.add(x.Name, x.State, x.PathText(), fmt.Sprint(x.Transit.RelayedFromBytes),
					fmt.Sprint(x.Transit.RelayedToBytes), fmt.Sprint(x.Transit.RelayedStreams))
			}
			t.status = 1
			p.table(t)
		},
	}.command(e)
}

// explainOldVia replaces the error of an agent or CA holder that does not know --via.
func explainOldVia(err error) error {
	if err != nil && strings.Contains(err.Error(), `unknown field "via"`) {
		return errors.New("this cluster cannot connect through a hub: upgrade it to 0.4.0 or later")
	}
	return err
}
