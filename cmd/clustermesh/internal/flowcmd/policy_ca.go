package flowcmd

import (
	"fmt"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func newPolicyCACommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "ca",
		Short: "Print the CA bundle for TLS inspection",
		Long: `Print the root certificate that pods must trust under a policy with the annotation
causeway.io/tls-inspection, in a cluster without Kubernetes. The first call creates it.

In Kubernetes, pods mount the ConfigMap causeway-inspection-ca instead.`,
		Example: "  clustermesh policy ca > inspection-ca.crt",
		Args:    cobra.NoArgs,
		RunE: e.WithClient(func(cmd *cobra.Command, c *api.Client, _ []string) error {
			ca, err := c.InspectionCA(cmd.Context())
			if err != nil {
				return err
			}
			_, err = fmt.Fprint(e.Out, ca.Bundle)
			return err
		}),
	}
}
