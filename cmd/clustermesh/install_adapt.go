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

// adapt rejects an unsupported platform, and fits the options of a new
// installation to the cluster. It reports on stderr, since stdout may be YAML.
func (ins installer) adapt(cmd *cobra.Command, i *installFlags, c *install.Cluster, o *install.Options) (err error) {
	var warnings []string
	if i.check {
		if warnings, err = c.CheckPlatform(cmd.Context(), *o, i.skipVirtual); err != nil {
			return err
		}
	}
	found, err := c.Adapt(cmd.Context(), o, cmd.Flags().Changed("route-by-address"))
	if err != nil {
		return err
	}
	if o.ClusterName != i.kube.context && !cmd.Flags().Changed("cluster-name") {
		found.Detected = slices.Insert(found.Detected, 0, "cluster name: "+o.ClusterName)
	}
	for _, line := range found.Detected {
		fmt.Fprintln(ins.err, printable(line))
	}
	for _, warning := range slices.Concat(warnings, found.Warnings) {
		fmt.Fprintln(ins.err, "warning:", printable(warning))
	}
	return nil
}
