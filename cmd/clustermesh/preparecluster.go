package main

import (
	"github.com/spf13/cobra"

	"causeway/k8s/install"
	"causeway/lb"
)

// newPrepareClusterCommand returns the command of the Helm chart's setup hook.
func newPrepareClusterCommand(e *env) *cobra.Command {
	var k kubeFlags
	var p install.Preparation
	cmd := &cobra.Command{
		Use:   "prepare-cluster",
		Short: "Create the CA and the CRDs for the Helm chart",
		Long: `Apply the CRDs that Causeway uses, except those that other software manages. The Helm chart runs
this command before each install and upgrade; clustermesh install does not need it.

--authority generates the CA, unless the Secret ` + install.AuthorityName + ` exists. --gateway adds Gateway
API's CRDs and the GatewayClass; without it, the GatewayClass is deleted.`,
		Example: "  clustermesh prepare-cluster --context east --cluster-name east --authority",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := lb.CheckName("--cluster-name", p.ClusterName); p.Authority && err != nil {
				return usageError("%v", err)
			}
			c, err := k.open()
			if err != nil {
				return err
			}
			p.Namespace = k.namespace
			return c.Prepare(cmd.Context(), p, installer{&e.console}.reportSteps(formatTable, false))
		},
	}
	k.add(cmd)
	cmd.Flags().StringVar(&p.ClusterName, "cluster-name", "", "cluster `NAME` in the mesh, for --authority")
	cmd.Flags().BoolVar(&p.Authority, "authority", false, "generate the CA if there is none")
	cmd.Flags().BoolVar(&p.Gateway, "gateway", false, "prepare the gateway too")
	return cmd
}
