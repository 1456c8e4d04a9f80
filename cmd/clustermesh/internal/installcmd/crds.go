package installcmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/install"
	"causeway/k8s/install/progress"
)

func NewCRDsCommand(e *cli.Env) *cobra.Command {
	var k cli.KubeFlags
	cmd := &cobra.Command{
		Use:   "crds",
		Short: "Print the CRDs that Causeway uses",
		Long: `Print the CRDs for MCS-API, Cilium's policies and Envoy configurations, AgentQuery and
AgentCommand. The install command and the Helm chart apply them themselves, and also create the
Peering and RoutePolicy CRDs.

With --context or --kubeconfig, the output omits CRDs that other software, such as Cilium, has
installed in that cluster. Without these flags, all CRDs are printed and no cluster is contacted.`,
		Example: "  clustermesh crds --context east | kubectl --context east apply --server-side -f -",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			text := install.CRDs()
			if k.Context != "" || k.Kubeconfig != "" {
				c, err := k.Open()
				if err != nil {
					return err
				}
				if text, err = c.CRDs(cmd.Context(), (installer{&e.Console}).reportOmitted); err != nil {
					return err
				}
			}
			_, err := e.Out.Write(text)
			return err
		},
	}
	cmd.Flags().StringVar(&k.Kubeconfig, "kubeconfig", "", cli.KubeconfigUsage)
	cmd.Flags().StringVar(&k.Context, "context", "", "kubeconfig context `NAME` of the cluster to compare with")
	return cmd
}

// reportOmitted notes on stderr that an object is missing from a printed manifest.
func (ins installer) reportOmitted(s progress.Step) {
	fmt.Fprintf(ins.Err, "omitted %s: %s\n", render.Printable(s.Object), render.Printable(s.Text))
}
