package installcmd

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
)

// plan checks the platform, and completes the options. has is nil for a new
// installation. It reports on stderr, since stdout may be YAML.
func (ins installer) plan(cmd *cobra.Command, i *installFlags, c *install.Cluster, has, o *options.Options) error {
	given := cmd.Flags().Changed
	found, err := c.Plan(cmd.Context(), has, o, options.Planning{
		SkipChecks: !i.check, SkipVirtual: i.skipVirtual, KeepRouting: given("route-by-address"),
		KeepMembers: given("etcd-members") || given("etcd-nodes"),
	})
	if has == nil && err == nil && o.ClusterName != i.kube.Context && !given("cluster-name") {
		found.Detected = slices.Insert(found.Detected, 0, "cluster name: "+o.ClusterName)
	}
	for _, line := range found.Detected {
		fmt.Fprintln(ins.Err, render.Printable(line))
	}
	for _, warning := range found.Warnings {
		ins.Warnf("%s", render.Printable(warning))
	}
	return err
}
