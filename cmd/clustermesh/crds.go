package main

import (
	"github.com/spf13/cobra"

	"causeway/k8s/install"
)

func newCRDsCommand(e *env) *cobra.Command {
	return &cobra.Command{
		Use:     "crds",
		Short:   "Print the definitions of ServiceExport, ServiceImport and Cilium's policies",
		Long:    "Print the CustomResourceDefinitions that install gives a cluster: MCS-API's, those of Cilium's policies, and those by which agents are asked.",
		Example: "  clustermesh crds | kubectl --context east apply --server-side -f -",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			_, err := e.out.Write(install.CRDs())
			return err
		},
	}
}
