package peercmd

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"causeway/clustermesh/peering/nodepoll"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

const widenFlag = "allow-wider-access"

// awaitNodes fails unless all nodes apply a change of a peer that is already stored.
func awaitNodes(ctx context.Context, c *api.Client, peer string) error {
	f, err := c.AwaitNodes(ctx, peer)
	if err != nil {
		return fmt.Errorf("the change for %s is stored, but the nodes could not be checked: %w", peer, err)
	}
	if err := nodepoll.Followed(f).Err(); err != nil {
		return fmt.Errorf("the change for %s is stored, but %w. They apply it once their agents run and reach etcd: "+
			"check clustermesh status there, and repeat this command to confirm", peer, err)
	}
	return nil
}

// introduceFlag adds --introduce.
func introduceFlag(cmd *cobra.Command, to *api.Introductions, usage string) {
	cmd.Flags().BoolVar((*bool)(to), "introduce", false, usage)
}

func printNotes(w io.Writer, t *api.Token) {
	for _, note := range t.Notes {
		fmt.Fprintf(w, "note from %s: %s\n", render.Printable(t.Cluster), render.Printable(note))
	}
}

func newForgetCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "forget NAME",
		Short: "Lift the limits that remain of a disconnected cluster",
		Long: `Let a disconnected cluster connect like a new one. Until then it keeps its scope and any
"hub deny" when it reconnects, and other peers cannot introduce it.

This connects nothing. It prints the limits that it lifts.`,
		Example:           "  clustermesh peers forget west",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			done, err := c.ForgetPeer(cmd.Context(), args[0])
			switch name := render.Printable(args[0]); {
			case err != nil:
				return err
			case done.Lifted == "":
				fmt.Fprintf(e.Out, "%s has no limits: nothing to do\n", name)
			default:
				fmt.Fprintf(e.Out, "forgot %s, which lifts: %s\n", name, render.Printable(done.Lifted))
			}
			return nil
		},
	}
}
