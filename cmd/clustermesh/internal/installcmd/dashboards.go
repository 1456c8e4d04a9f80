package installcmd

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/dashboards"

	"github.com/spf13/cobra"
)

func NewDashboardsCommand(e *cli.Env) *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "dashboards --out DIRECTORY",
		Short: "Write the Grafana dashboards",
		Long: `Write Grafana dashboards for the mesh, Services, gateways, policies, nodes and cost as JSON files,
replacing earlier versions. Import or provision them in Grafana. The Helm chart has the same
dashboards; set dashboards.enabled there.`,
		Example: "  clustermesh dashboards --out dashboards",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if dir == "" {
				return cli.UsageError("specify the directory with --out")
			}
			if err := os.MkdirAll(dir, 0o755); err != nil {
				return err
			}
			files := dashboards.Files()
			for _, name := range slices.Sorted(maps.Keys(files)) {
				path := filepath.Join(dir, name)
				if err := os.WriteFile(path, files[name], 0o644); err != nil {
					return err
				}
				fmt.Fprintln(e.Out, render.Printable(path))
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "out", "", "`DIRECTORY` to write to")
	return cmd
}
