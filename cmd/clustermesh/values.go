package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"causeway/k8s/install"
	"causeway/lb"
)

func newValuesCommand(e *env) *cobra.Command {
	var k kubeFlags
	cmd := &cobra.Command{
		Use:   "values",
		Short: "Print an installation's Helm values",
		Long: `Print the values with which the Helm chart renders an installation as it is, in YAML. They
include the settings that were detected, and name Secrets without their contents.

To move an installation from the CLI to Helm, see clustermesh handover.`,
		Example: "  clustermesh values --context east >east.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := k.open()
			if err != nil {
				return err
			}
			o, err := c.Stored(cmd.Context(), k.namespace)
			if err != nil {
				return err
			}
			values, err := o.Values()
			if err == nil {
				_, err = e.out.Write(values)
			}
			return err
		},
	}
	k.add(cmd)
	return cmd
}

func newHandoverCommand(e *env) *cobra.Command {
	var k kubeFlags
	var h install.Handover
	f := formatTable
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
			if err := lb.CheckName("--release", h.Release); err != nil {
				return usageError("%v", err)
			} else if h.FieldManager == "" {
				return usageError("--field-manager is empty: want a name such as helm")
			}
			c, err := k.open()
			if err != nil {
				return err
			}
			report := installer{&e.console}.reportSteps(f, false)
			if err := c.HandOver(cmd.Context(), k.namespace, h, report); err != nil {
				return err
			}
			context := typed(k.context)
			e.next(f, "clustermesh values --context "+context+" >values.yaml", fmt.Sprintf(
				"helm install %s CHART --kube-context %s -n %s -f values.yaml", h.Release, context, k.namespace))
			return nil
		},
	}
	k.add(cmd)
	e.outputFlag(cmd, &f)
	cmd.Flags().StringVar(&h.Release, "release", "causeway", "`NAME` of the future Helm release")
	cmd.Flags().StringVar(&h.FieldManager, "field-manager", "helm", "field manager `NAME` of the tool that will apply the chart")
	return cmd
}
