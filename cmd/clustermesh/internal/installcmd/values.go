package installcmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/validate"
	"causeway/k8s/install"
)

func NewValuesCommand(e *cli.Env) *cobra.Command {
	var k cli.KubeFlags
	cmd := &cobra.Command{
		Use:   "values",
		Short: "Print an installation's Helm values",
		Long: `Print the values with which the Helm chart renders an installation as it is, in YAML. They
include the settings that were detected, and name Secrets without their contents.

To move an installation from the CLI to Helm, see clustermesh handover.`,
		Example: "  clustermesh values --context east >east.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := k.Open()
			if err != nil {
				return err
			}
			o, err := c.Stored(cmd.Context(), k.Namespace)
			if err != nil {
				return err
			}
			values, err := o.ValuesToKeep()
			if err == nil {
				_, err = e.Out.Write(values)
			}
			return err
		},
	}
	k.Add(cmd)
	return cmd
}

func NewHandoverCommand(e *cli.Env) *cobra.Command {
	var k cli.KubeFlags
	var h install.Handover
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:   "handover",
		Short: "Hand an installation over to Helm",
		Long: `Prepare an installation of the CLI for helm install, which then adopts its objects. The command
marks them as a release's, and makes Helm the manager of their fields. No pod restarts if the
release has the output of clustermesh values, and the chart is of the installed version.

Do not install that release with --atomic or --rollback-on-failure, which would uninstall Causeway
after a failure. To abandon a handover before helm install, run
clustermesh upgrade --force-conflicts.`,
		Example: `  clustermesh values --context east >east.yaml
  clustermesh handover --context east --release causeway
  clustermesh handover --context east --field-manager helm-controller`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := validate.Name("--release", h.Release); err != nil {
				return cli.UsageError("%v", err)
			} else if h.FieldManager == "" {
				return cli.UsageError("--field-manager is empty: want a name such as helm")
			}
			c, err := k.Open()
			if err != nil {
				return err
			}
			report, flush := installer{&e.Console}.reportStages(f, false)
			err = c.HandOver(cmd.Context(), k.Namespace, h, report)
			flush()
			if err != nil {
				return err
			}
			context := cli.ContextArg(k.Context)
			e.PrintNext(f, "clustermesh values --context "+context+" >values.yaml", fmt.Sprintf(
				"helm install %s CHART --kube-context %s -n %s -f values.yaml", h.Release, context, k.Namespace))
			return nil
		},
	}
	k.Add(cmd)
	e.OutputFlag(cmd, &f)
	cmd.Flags().StringVar(&h.Release, "release", "causeway", "`NAME` of the future Helm release")
	cmd.Flags().StringVar(&h.FieldManager, "field-manager", "helm", "field manager `NAME` of the tool that will apply the chart")
	return cmd
}
