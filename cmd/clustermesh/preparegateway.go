package main

import (
	"github.com/spf13/cobra"
)

// newPrepareGatewayCommand returns the command of the Helm chart's hooks.
func newPrepareGatewayCommand(e *env) *cobra.Command {
	var k kubeFlags
	var undo bool
	cmd := &cobra.Command{
		Use:   "prepare-gateway",
		Short: "Install Gateway API's CRDs and the GatewayClass",
		Long: `Install Gateway API's CRDs and the GatewayClass causeway. CRDs that other software manages are
left unchanged. The Helm chart's hooks run this command; install --gateway does not need it.

--undo deletes the GatewayClass and the controller's Deployment, and keeps the CRDs.`,
		Example: "  clustermesh prepare-gateway --context east",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := k.open()
			if err != nil {
				return err
			}
			report := e.reportSteps(formatTable, false)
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
