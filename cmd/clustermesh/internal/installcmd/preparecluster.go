package installcmd

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/helmvalues"
	"causeway/internal/validate"
	"causeway/internal/yamlfile"
	"causeway/k8s/install"
)

// NewPrepareClusterCommand returns the command of the Helm chart's setup hook.
func NewPrepareClusterCommand(e *cli.Env) *cobra.Command {
	var k cli.KubeFlags
	var p install.Preparation
	var values string
	cmd := &cobra.Command{
		Use:   "prepare-cluster",
		Short: "Check a Helm release, and create its CA and CRDs",
		Long: `Apply the CRDs that Causeway uses, except those that other software manages. The Helm chart runs
this command before each install and upgrade; clustermesh install does not need it.

--authority generates the CA, unless the Secret ` + install.AuthorityName + ` exists. --gateway adds Gateway
API's CRDs and the GatewayClass; without it, the GatewayClass is deleted.

With --values, it first detects the settings that the values leave out, and runs the checks of
clustermesh install and upgrade. It exits with 2, before it changes anything, if they fail.`,
		Example: "  clustermesh prepare-cluster --context east --cluster-name east --authority",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := validate.Name("--cluster-name", p.ClusterName); p.Authority && err != nil {
				return cli.UsageError("%v", err)
			}
			if (values == "") != (p.Release == "") {
				return cli.UsageError("--release and --values require each other")
			} else if values != "" {
				text, err := yamlfile.ReadFile(values, yamlfile.Small.Bytes)
				if err != nil {
					return err
				}
				if _, err := yamlfile.ParseOne(text); err != nil {
					return fmt.Errorf("%s: %w", values, err)
				}
				p.Values = string(text)

				restore := helmvalues.WordForChart()
				defer restore()
			}
			c, err := k.Open()
			if err != nil {
				return err
			}
			p.Namespace = k.Namespace
			err = c.Prepare(cmd.Context(), p, installer{&e.Console}.reportSteps(render.FormatTable, false))
			if errors.Is(err, install.ErrRejected) { // The Job does not retry after this code.
				return &cli.ExitError{Code: cli.ExitUsage, Err: err}
			}
			return err
		},
	}
	k.Add(cmd)
	cmd.Flags().StringVar(&p.ClusterName, "cluster-name", "", "cluster `NAME` in the mesh, for --authority")
	cmd.Flags().BoolVar(&p.Authority, "authority", false, "generate the CA if there is none")
	cmd.Flags().BoolVar(&p.Gateway, "gateway", false, "prepare the gateway too")
	cmd.Flags().BoolVar(&p.TLSInspection, "tls-inspection", false, "also apply the CRD of ReferenceGrants")
	cmd.Flags().StringVar(&p.Release, "release", "", "`NAME` of the Helm release")
	cmd.Flags().StringVar(&values, "values", "", "`FILE` with all of the release's values, including the chart's defaults")
	return cmd
}
