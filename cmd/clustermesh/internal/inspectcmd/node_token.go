package inspectcmd

import (
	"fmt"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

type nodeTokenFlags struct {
	ttl, removeAfter time.Duration
	namespaces       []string
	reusable, revoke bool
}

func newNodeTokenCommand(e *cli.Env) *cobra.Command {
	var f nodeTokenFlags
	cmd := nodeAdminCommand(e, &cobra.Command{
		Use:   "token NODE",
		Short: "Create a join token for a machine without Kubernetes",
		Long: `Print a single-use token with which the machine NODE gets its own certificate. Run this on
a group's first host, and pass the token to "clustermesh join". In a cluster that was set up
manually, run it beside "clustermesh kvstore --node-credentials", and write the token to the
agent's nodeCredentials.joinTokenFile.

A new token invalidates the node's previous one. If the node has already joined, the
machine that uses the token replaces it.

With --reusable, print a group token for an autoscaling group, and NODE is the token's name.
Any number of machines join with it, under their host names. They cannot take the name of
a live member, and are removed once they have been down for a while.`,
		Example: `  clustermesh node token vm2 | ssh root@vm2 clustermesh join
  clustermesh node token node3 | ssh root@node3 'umask 077; cat > /etc/causeway/join-token'
  clustermesh node token node4 --ttl 24h --svid-namespaces web,shop
  clustermesh node token workers --reusable --ttl 2160h --remove-after 2m
  clustermesh node token workers --revoke`,
	}, func(cmd *cobra.Command, c *api.Client, name string) error {
		if f.revoke {
			return revokeNodeToken(cmd, e, c, name)
		}
		request, err := f.request(cmd, name)
		if err != nil {
			return err
		}

		token, err := c.CreateJoinToken(cmd.Context(), request)
		if err == nil {
			_, err = fmt.Fprintln(e.Out, token.Token)
		}
		return err
	})

	flags := cmd.Flags()
	flags.DurationVar(&f.ttl, "ttl", time.Hour, "token lifetime, from 10s to 168h; with --reusable 720h, and up to 8760h")
	flags.StringSliceVar(&f.namespaces, "svid-namespaces", nil, "give the node SVIDs only in these `NAMESPACES` (default: all)")
	flags.BoolVar(&f.reusable, "reusable", false, "create a group token, for any number of machines")
	flags.DurationVar(&f.removeAfter, "remove-after", 5*time.Minute, "with --reusable, how long a member may be down")
	flags.BoolVar(&f.revoke, "revoke", false, "invalidate the token of this name; its members stay")
	for _, name := range []string{"ttl", "svid-namespaces", "reusable", "remove-after"} {
		cmd.MarkFlagsMutuallyExclusive("revoke", name)
	}
	return cmd
}

func (f *nodeTokenFlags) request(cmd *cobra.Command, name string) (api.JoinTokenRequest, error) {
	r := api.JoinTokenRequest{Node: name, Namespaces: f.namespaces, Reusable: f.reusable}
	switch {
	case f.ttl < time.Second:
		return r, cli.UsageError("--ttl %s: must be from 10s to 168h, or to 8760h with --reusable", f.ttl)
	case f.removeAfter < time.Second:
		return r, cli.UsageError("--remove-after %s: must be from 10s to 168h", f.removeAfter)
	case cmd.Flags().Changed("remove-after") && !f.reusable:
		return r, cli.UsageError("--remove-after requires --reusable")
	}

	if !f.reusable || cmd.Flags().Changed("ttl") {
		r.TTLSeconds = int(f.ttl / time.Second)
	}
	if f.reusable {
		r.RemoveAfterSeconds = int(f.removeAfter / time.Second)
	}
	return r, nil
}

func revokeNodeToken(cmd *cobra.Command, e *cli.Env, c *api.Client, name string) error {
	if err := c.RevokeJoinToken(cmd.Context(), name); err != nil {
		return err
	}
	_, err := fmt.Fprintf(e.Out, "token %s is revoked; the nodes that have joined with it stay, "+
		"unless you run clustermesh node revoke\n", render.Printable(name))
	return err
}

func printGroupTokens(p *render.Printer, tokens []api.GroupToken) {
	if len(tokens) == 0 {
		return
	}

	t := render.NewTable("GROUP TOKEN", "EXPIRES", "REMOVE AFTER")
	for _, token := range tokens {
		t.Add(token.Name, token.Expires.UTC().Format(time.RFC3339), (time.Duration(token.RemoveAfterSeconds) * time.Second).String())
	}
	p.Printf("\n")
	p.Table(t)
}
