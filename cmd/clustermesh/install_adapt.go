package main

import (
	"cmp"
	"fmt"
	"slices"

	"causeway/k8s"
	"causeway/k8s/install"

	"github.com/spf13/cobra"
)

// clusterName returns the default name of a new installation's cluster, or "".
// The current context counts only if it names a managed cluster: others are
// often called "default" or the like in every cluster.
func (k *kubeFlags) clusterName() string {
	all, _ := k8s.Contexts(k.kubeconfig) // opening the cluster has reported any error
	name, managed := install.ClusterNameOf(cmp.Or(k.context, k8s.CurrentContext(k.kubeconfig)), all)
	if k.context == "" && !managed {
		return ""
	}
	return name
}

// plan checks the platform, and completes the options. has is nil for a new
// installation. It reports on stderr, since stdout may be YAML.
func (ins installer) plan(cmd *cobra.Command, i *installFlags, c *install.Cluster, has, o *install.Options) error {
	given := cmd.Flags().Changed
	found, err := c.Plan(cmd.Context(), has, o, install.Planning{
		SkipChecks: !i.check, SkipVirtual: i.skipVirtual, KeepRouting: given("route-by-address"),
	})
	if has == nil && err == nil && o.ClusterName != i.kube.context && !given("cluster-name") {
		found.Detected = slices.Insert(found.Detected, 0, "cluster name: "+o.ClusterName)
	}
	for _, line := range found.Detected {
		fmt.Fprintln(ins.err, printable(line))
	}
	for _, warning := range found.Warnings {
		fmt.Fprintln(ins.err, "warning:", printable(warning))
	}
	return err
}
