package peercmd

import (
	"fmt"
	"maps"
	"strings"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/observe/api"
)

func newSetLabelsCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "set-labels NAME LABELS",
		Short: "Assign labels to a peer, for the boundaries of Services",
		Long: `Replace the labels that this cluster assigns to the peer NAME. LABELS is a list such as
area=eu,env=prod, or "none". They last as long as the connection.

The annotation causeway.io/only-clusters uses only assigned labels, and never those that a peer
announces. For causeway.io/prefer, they override the announced ones.

Exit codes:
  0  all nodes have the labels
  1  the labels are invalid, the request failed, or a node has not applied them
  2  usage error, or no agent found`,
		Example: `  clustermesh peers set-labels west area=eu,region=eu-west-1
  clustermesh peers set-labels west none`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: e.CompletePeers(),
		RunE: func(cmd *cobra.Command, args []string) error {
			peer := args[0]
			labels := clusterlabels.ClusterLabels(args[1]).Map()
			if args[1] == "none" {
				labels = nil
			} else if len(labels) != 1+strings.Count(args[1], ",") {
				return fmt.Errorf("%q has an empty or repeated label: want KEY=VALUE,... or none", args[1])
			}
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if err := c.SetPeerLabels(cmd.Context(), peer, labels); err != nil {
				return err
			}
			if err := awaitNodes(cmd.Context(), c, peer); err != nil {
				return err
			}
			fmt.Fprintf(e.Out, "labels of %s: %s\n", peer, args[1])
			return nil
		},
	}
}

// labelsText tells assigned labels from those that the peer only announces.
func labelsText(x *api.Peer) string {
	var parts []string
	if len(x.Labels) > 0 {
		parts = append(parts, identity.Labels(x.Labels).String()+" (assigned)")
	}
	announced := maps.Clone(x.AnnouncedLabels)
	maps.DeleteFunc(announced, func(key, value string) bool { return x.Labels[key] == value })
	if len(announced) > 0 {
		parts = append(parts, identity.Labels(announced).String()+" (announced)")
	}
	return render.Printable(strings.Join(parts, "; "))
}
