package inspectcmd

import (
	"causeway/cmd/clustermesh/internal/cli"

	"github.com/spf13/cobra"
)

func NewMetricsCommand(e *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "metrics",
		Short: "Print this node's Prometheus metrics",
		Long: `Print this node's metrics in the Prometheus text format. To serve them at /metrics, set
metrics.listen in the agent configuration.`,
		Example: `  clustermesh metrics
  clustermesh metrics --node east/node1 | grep wireguard`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			return c.Metrics(cmd.Context(), e.Out)
		},
	}
}
