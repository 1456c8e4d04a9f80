package main

import (
	"github.com/spf13/cobra"
)

// newPrepareGatewayCommand returns the command of the Helm chart's pre-delete hook.
func newPrepareGatewayCommand(e *env) *cobra.Command {
	var k kubeFlags
	var undo bool
	cmd := &cobra.Command{
		Use:   "prepare-gateway",
		Short: "Install Gateway API's CRDs and the GatewayClass",
		Long: `Install Gateway API's CRDs and the GatewayClass causeway. CRDs that other software manages are
left unchanged. Neither install --gateway nor the Helm chart needs this step.

--undo deletes the GatewayClass and the controller's Deployment, and keeps the CRDs. The chart
runs it on helm uninstall.`,
		Example: "  clustermesh prepare-gateway --context east",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := k.open()
			if err != nil {
				return err
			}
			report := installer{&e.console}.reportSteps(formatTable, false)
			if undo {
				return c.StopGateway(cmd.Context(), k.namespace, report)
			}
			return c.PrepareGateway(cmd.Context(), report)
		},
	}
	k.add(cmd)
	cmd.Flags().BoolVar(&undo, "undo", false, "delete the GatewayClass and the controller")
	return cmd
}
