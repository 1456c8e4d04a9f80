//go:build linux && !client && !image

package testbedcmd

import (
	"os"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

// newTestbedCNICommand returns the hidden command that kubelets run as the
// primary CNI plugin of the networks aws, azure and calico.
func newTestbedCNICommand() *cobra.Command {
	return &cobra.Command{
		Use:     "cni CLUSTER/NODE",
		Short:   "Act as a node's primary CNI plugin",
		Example: "  clustermesh testbed cni east/node1",
		Hidden:  true,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError("specify one node, such as east/node1")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			return testbed.RunPlugin(cmd.Context(), testbedDir(cmd), args[0], os.Getenv, cmd.InOrStdin(), cmd.OutOrStdout())
		},
	}
}
