package main

import (
	"context"

	"causeway/k8s/install"

	"github.com/spf13/cobra"
)

// newCleanNodesCommand returns the command of the Helm chart's post-delete hook.
func newCleanNodesCommand(e *env) *cobra.Command {
	var k kubeFlags
	var image string
	cmd := &cobra.Command{
		Use:   "clean-nodes",
		Short: "Clean all nodes after a Helm release was deleted",
		Long: `Remove Causeway's CNI configuration, datapath, processes and startup taint from all nodes, and list
what remains. It changes nothing while agents are installed. The Helm chart runs it after
helm uninstall. To do the same later, run clustermesh uninstall.`,
		Example: "  clustermesh clean-nodes --context east --image registry.example.com/causeway/clustermesh:v1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if image == "" {
				return usageError("no image: specify the one to run on the nodes with --image IMAGE")
			}
			c, err := k.open()
			if err != nil {
				return err
			}
			return c.CleanRelease(cmd.Context(), k.namespace, image, installer{&e.console}.reportSteps(formatTable, false))
		},
	}
	k.add(cmd)
	cmd.Flags().StringVar(&image, "image", "", "container `IMAGE` to run on the nodes")
	return cmd
}

// cleanLeftovers is "uninstall" after a Helm release that stored no options.
func (e *env) cleanLeftovers(ctx context.Context, c *install.Cluster, o install.Options, yes bool, report func(install.Step)) error {
	if !yes {
		if err := e.confirm("Causeway's objects are gone. Clean its nodes, using the image " + o.Image + "?"); err != nil {
			return err
		}
	}
	if err := c.CleanNodes(ctx, o, report); err != nil {
		return err
	}
	report(install.Step{
		Object: "Namespace " + o.Namespace, Did: install.Left,
		Text: "it has the CA and etcd's volume claims: delete it with kubectl, unless you plan to reinstall",
	})
	return nil
}
