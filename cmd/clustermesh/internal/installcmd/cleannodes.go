package installcmd

import (
	"context"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// NewCleanNodesCommand returns the command of the Helm chart's post-delete hook.
func NewCleanNodesCommand(e *cli.Env) *cobra.Command {
	var k cli.KubeFlags
	var image string
	cmd := &cobra.Command{
		Use:   "clean-nodes",
		Short: "Clean all nodes after a Helm release was deleted",
		Long: `Remove Causeway's CNI configuration, datapath, processes and startup taint from all nodes, and list
what remains. Also delete the GatewayClass and the generated objects, and release the pool's
addresses. It changes nothing while agents are installed. The Helm chart runs it after
helm uninstall. To do the same later, run clustermesh uninstall.`,
		Example: "  clustermesh clean-nodes --context east --image registry.example.com/causeway/clustermesh:v1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if image == "" {
				return cli.UsageError("no image: specify the one to run on the nodes with --image IMAGE")
			}
			c, err := k.Open()
			if err != nil {
				return err
			}

			report, flush := installer{&e.Console}.reportInOneLine()
			defer flush()
			return c.CleanRelease(cmd.Context(), k.Namespace, image, report)
		},
	}
	k.Add(cmd)
	cmd.Flags().StringVar(&image, "image", "", "container `IMAGE` to run on the nodes")
	return cmd
}

// cleanLeftovers is "uninstall" for an installation that has left no options.
func cleanLeftovers(
	ctx context.Context, e *cli.Env, c *install.Cluster, o options.Options, yes, purge bool, report func(progress.Step),
) error {
	what := "Clean its nodes"
	if purge {
		what += " and delete their keys"
	}

	if !yes {
		if err := e.Confirm("Causeway's objects are gone. " + what + ", using the image " + o.Image + "?"); err != nil {
			return err
		}
	}

	if err := c.CleanNodes(ctx, o, purge, report); err != nil {
		return err
	}

	report(progress.Step{
		Object: "Namespace " + o.Namespace, Did: progress.Left,
		Text: "it has the CA and etcd's volume claims: delete it with kubectl, unless you plan to reinstall",
	})
	return nil
}
