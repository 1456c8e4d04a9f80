package inspectcmd

import (
	"fmt"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// nodeAdminCommand returns a command that the CA holder executes for one node.
func nodeAdminCommand(e *cli.Env, cmd *cobra.Command, run func(cmd *cobra.Command, c *api.Client, node string) error) *cobra.Command {
	cmd.Args = cobra.ExactArgs(1)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		c, err := e.AdminClient(cmd)
		if err != nil {
			return err
		}
		defer c.Close()
		node := args[0]
		if cluster, name, qualified := strings.Cut(node, "/"); qualified {
			// Clusters often have nodes of the same name.
			all, err := c.Credentials(cmd.Context())
			if err != nil {
				return err
			}
			node = name
			if cluster != all.Cluster {
				return cli.UsageError("this is cluster %s: manage the nodes of %s in that cluster", render.Printable(all.Cluster), render.Printable(cluster))
			}
		}
		if node == "" {
			return cli.UsageError("the node's name is empty")
		}
		return run(cmd, c, node)
	}
	return cmd
}

func newNodeRevokeCommand(e *cli.Env) *cobra.Command {
	return nodeAdminCommand(e, &cobra.Command{
		Use:   "revoke NODE",
		Short: "Cut a compromised node off from all clusters",
		Long: `Delete a node's etcd user and entries, so that all clusters drop its packets. The node
gets no more certificates, SVIDs or keys until "clustermesh node readmit". The gossip keys
and the certificates for reading peers are then replaced.

This requires per-node credentials. Without Kubernetes, run it on a machine that runs
"clustermesh kvstore". A node that has ever run etcd or the controller may have the CA key,
which you must then replace. docs/use/security.md lists what else a revoked node still has.`,
		Example: "  clustermesh node revoke node3 --context east",
	}, func(cmd *cobra.Command, c *api.Client, node string) error {
		revoked, err := c.RevokeNode(cmd.Context(), node)
		if err != nil {
			return err
		}
		fmt.Fprintf(e.Out, "revoked node %s: deleted its etcd user and entries\n", render.Printable(revoked.Node))
		for _, step := range revoked.Steps {
			fmt.Fprintf(e.Out, "  %s\n", render.Printable(step))
		}
		if revoked.Pending != "" {
			return fmt.Errorf("the secrets that it shared with other nodes have not been replaced yet; this is being retried: %s", render.Printable(revoked.Pending))
		}
		return nil
	})
}

func newNodeReadmitCommand(e *cli.Env) *cobra.Command {
	return nodeAdminCommand(e, &cobra.Command{
		Use:   "readmit NODE",
		Short: "Let a revoked node rejoin the cluster",
		Long: `Let a node of this name get new credentials. Its old certificates stay revoked. On
Kubernetes its agent rejoins by itself, so reinstall a compromised machine first. Other
machines need a new token from "clustermesh node token".`,
		Example: "  clustermesh node readmit node3 --context east",
	}, func(cmd *cobra.Command, c *api.Client, node string) error {
		if err := c.ReadmitNode(cmd.Context(), node); err != nil {
			return err
		}
		fmt.Fprintf(e.Out, "readmitted node %s\n", render.Printable(node))
		return nil
	})
}

func newNodeCredentialsCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "credentials",
		Short: "List the nodes' credentials and revocations",
		Long: `List each node's etcd user, the addresses and pod CIDRs that it may publish, and when its
certificate expires. During a migration, nodes that still use the shared certificate
have the state "shared".`,
		Example: "  clustermesh node credentials --context east",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			all, err := c.Credentials(cmd.Context())
			if err != nil {
				return err
			}
			if f != render.FormatTable {
				return render.Encode(e.Out, f, all, false)
			}
			printCredentials(e.Printer(), all)
			return nil
		},
	}
	e.OutputFlag(cmd, &f)
	return cmd
}

func printCredentials(p *render.Printer, all *api.Credentials) {
	p.Printf("cluster %s: credentials are %s\n\n", render.Printable(all.Cluster), render.Printable(all.Mode))
	t := render.NewTable("NODE", "USER", "ADDRESSES", "PODS", "EXPIRES", "STATE")
	t.Optional("USER", "PODS", "ADDRESSES")
	for _, n := range all.Nodes {
		expires := ""
		state := n.State
		if !n.Expires.IsZero() {
			expires = n.Expires.UTC().Format(time.RFC3339)
		}
		if !n.Revoked.IsZero() {
			state += " " + p.Age(n.Revoked) + " ago"
		}
		if n.Pending != "" {
			state += "; pending: " + n.Pending
		}
		if n.GroupToken != "" {
			state += "; joined with " + n.GroupToken
		}
		t.Add(n.Node, n.User, joinAddresses(n.Addresses), joinAddresses(n.PodCIDRs), expires, state)
	}
	p.Table(t)
	printGroupTokens(p, all.GroupTokens)
}

// credentialsText describes a node's credential, or is empty if its expiry is unknown.
func credentialsText(c api.OwnCredentials) string {
	if c.Expires.IsZero() {
		return ""
	}
	return render.Printable(fmt.Sprintf("%s, user %s, certificate expires %s", c.Mode, c.User, c.Expires.UTC().Format(time.DateOnly)))
}
