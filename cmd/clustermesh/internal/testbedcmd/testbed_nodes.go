//go:build linux && !client && !image

package testbedcmd

import (
	"context"
	"fmt"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedAddCommand() *cobra.Command {
	var flags newNodeFlags
	cmd := &cobra.Command{
		Use:   "add node CLUSTER",
		Short: "Add an empty node to a cluster",
		Long: `Start an empty node, with a name and addresses that the cluster has not used before.
With Kubernetes, wait until it has registered. It may not be Ready yet.`,
		Example: `  clustermesh testbed add node east
  clustermesh testbed add node east --labels pool=batch --taints dedicated=batch:NoSchedule`,
		Args: nodeArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			o, err := flags.options()
			if err != nil {
				return err
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			name, err := bed.Nodes().Add(cmd.Context(), args[1], o)
			if err != nil {
				return showLog(cmd, err)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "node %s/%s was added\n", args[1], name)
			return nil
		},
	}
	flags.register(cmd)
	return cmd
}

func newTestbedRemoveCommand() *cobra.Command {
	var drain drainNodeFlags
	cmd := &cobra.Command{
		Use:   "remove node CLUSTER/NODE",
		Short: "Terminate a node and delete its disk",
		Long: `Terminate a node, as a cloud does. It loses its processes, pods, kernel state and files,
including hostPath volumes. Its Node object is deleted, and Kubernetes deletes its Pod
objects about a minute later. The last node of a cluster can be removed too.`,
		Example: `  clustermesh testbed remove node east/node2
  clustermesh testbed remove node east/node2 --drain`,
		Args: nodeArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			nodes, n, err := openNode(cmd, args[1])
			if err != nil {
				return err
			}
			if drain.enabled {
				ctx, cancel := context.WithTimeout(cmd.Context(), drain.timeout)
				defer cancel()
				if err := nodes.Drain(ctx, n.Cluster, n.Node); err != nil {
					return err
				}
			}
			if err := nodes.Remove(cmd.Context(), n.Cluster, n.Node); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "node %v was removed\n", n)
			return nil
		},
	}
	drain.register(cmd)
	return cmd
}

func newTestbedReplaceCommand() *cobra.Command {
	var flags newNodeFlags
	var drain drainNodeFlags
	cmd := &cobra.Command{
		Use:   "replace node CLUSTER/NODE",
		Short: "Replace a node with an empty one",
		Long: `Remove a node and then add an empty one with a new name and address, as a cloud does
when an instance fails. The new node is in the same zone. It has the old one's --labels
and --taints, unless you give others.

With --drain, do what a node pool upgrade does: add the new node, wait until it is Ready,
drain the old one and remove it. If the drain times out, both nodes remain.`,
		Example: `  clustermesh testbed replace node east/node1
  clustermesh testbed replace node east/node1 --drain`,
		Args: nodeArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			o, err := flags.options()
			if err != nil {
				return err
			}
			nodes, n, err := openNode(cmd, args[1])
			if err != nil {
				return err
			}
			ctx := cmd.Context()
			replace := nodes.Replace
			if drain.enabled {
				limited, cancel := context.WithTimeout(ctx, drain.timeout)
				defer cancel()
				ctx = limited
				replace = nodes.Roll
			}
			name, err := replace(ctx, n.Cluster, n.Node, o)
			if err != nil && name != "" {
				err = fmt.Errorf("after adding node %s/%s: %w", n.Cluster, name, err)
			}
			if err != nil {
				return showLog(cmd, err)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "node %v was replaced by %s/%s\n", n, n.Cluster, name)
			return nil
		},
	}
	flags.register(cmd)
	drain.register(cmd)
	return cmd
}

func newTestbedRebootCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "reboot node CLUSTER/NODE",
		Short: "Reboot a node, which loses its kernel state",
		Long: `Cut a node's power, unless it was killed, and start it again. It loses its network
namespaces, cgroups, BPF programs and maps, and /run. It keeps its name, addresses and
other files. Its pods are recreated, and may get other addresses.

All nodes share the host's kernel, so the boot ID and uptime do not change.`,
		Example: "  clustermesh testbed reboot node east/node1",
		Args:    nodeArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			nodes, n, err := openNode(cmd, args[1])
			if err != nil {
				return err
			}
			if err := nodes.Reboot(cmd.Context(), n.Cluster, n.Node); err != nil {
				return showLog(cmd, err)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "node %v has rebooted\n", n)
			return nil
		},
	}
}

// nodeArgs accepts "node" and a location, like the arguments of "testbed kill".
func nodeArgs(cmd *cobra.Command, args []string) error {
	if len(args) != 2 || args[0] != "node" {
		return cli.UsageError("specify \"node\" and its location: %s", cmd.UseLine())
	}
	return nil
}

func openNode(cmd *cobra.Command, place string) (testbed.NodePool, identity.NodeName, error) {
	n, err := testbed.ParseNode(place)
	if err != nil {
		return testbed.NodePool{}, n, cli.UsageError("%w", err)
	}
	bed, err := openBed(cmd)
	if err != nil {
		return testbed.NodePool{}, n, err
	}
	return bed.Nodes(), n, nil
}

type newNodeFlags struct {
	labels string
	taints []string
}

func (f *newNodeFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.labels, "labels", "", "register the new Node with these labels, as `KEY=VALUE,...`")
	cmd.Flags().StringSliceVar(&f.taints, "taints", nil,
		"register the new Node with these taints, as `KEY[=VALUE]:EFFECT,...`")
}

func (f *newNodeFlags) options() (o testbed.NodeOptions, err error) {
	if o.Labels, err = testbed.ParseLabels(f.labels); err != nil {
		return o, cli.UsageError("%w", err)
	}
	for _, text := range f.taints {
		taint, err := testbed.ParseTaint(text)
		if err != nil {
			return o, cli.UsageError("%w", err)
		}
		o.Taints = append(o.Taints, taint)
	}
	return o, nil
}

type drainNodeFlags struct {
	enabled bool
	timeout time.Duration
}

func (f *drainNodeFlags) register(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.enabled, "drain", false, "first evict the node's pods, as kubectl drain does")
	cmd.Flags().DurationVar(&f.timeout, "timeout", 5*time.Minute, "with --drain, give up after this long")
}
