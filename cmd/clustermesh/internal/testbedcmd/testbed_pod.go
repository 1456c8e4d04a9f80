//go:build linux && !client && !image

package testbedcmd

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedPodCommand() *cobra.Command {
	return cli.ParentCommand("pod", "Manage test-bed pods",
		"  clustermesh testbed pod list", newPodRunCommand(), newPodDeleteCommand(), newPodListCommand())
}

func newPodRunCommand() *cobra.Command {
	var spec testbed.PodSpec
	var labels string
	cmd := &cobra.Command{
		Use:   "run CLUSTER/NODE NAME -- COMMAND…",
		Short: "Run a command as a pod and print its IP",
		Long: `Run a command in the background as a pod, in its own network namespace. Services select
the pod by its labels. COMMAND can be any local binary; "clustermesh" refers to the
test-bed's copy. "pod list -o json" shows the path of its log.

With --ready-port, the pod becomes a backend and this command returns once that port is
listening. Otherwise the pod is ready immediately.`,
		Example: `  clustermesh testbed pod run east/node1 shop-1 --labels app=shop --ready-port 8080 -- \
      clustermesh testbed serve --name east/shop-1
  clustermesh testbed pod run west/node2 client --labels app=client -- sleep infinity
  clustermesh testbed pod run west/node1 files --labels app=files --ready-port 8000 -- \
      python3 -m http.server 8000`,
		Args: locationsAndCommand(2, "CLUSTER/NODE and NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := testbed.ParseNode(args[0])
			if err != nil {
				return cli.UsageError("%w", err)
			}
			spec.Cluster = node.Cluster
			spec.Node = node.Node
			spec.Name = args[1]
			spec.Command = args[2:]
			if spec.Labels, err = testbed.ParseLabels(labels); err != nil {
				return cli.UsageError("--labels: %w", err)
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			pod, err := bed.RunPod(cmd.Context(), spec)
			if err != nil {
				return showLog(cmd, err)
			}
			fmt.Fprintln(cmd.OutOrStdout(), pod.Address)
			return nil
		},
	}
	cmd.SetFlagErrorFunc(commandFlagError)
	cmd.Flags().StringVar(&labels, "labels", "", "pod labels, as `KEY=VALUE,...`")
	cmd.Flags().StringVar(&spec.Namespace, "ns", "default", "pod `NAMESPACE`")
	cmd.Flags().TextVar(&spec.Address, "address", netip.Addr{}, "pod `IP`, on an aws, azure or calico network (default: a free one)")
	cmd.Flags().Uint16Var(&spec.ReadyPort, "ready-port", 0, "TCP `PORT` to check for readiness")
	cmd.Flags().StringArrayVar(&spec.Env, "env", nil, "environment variable, as `KEY=VALUE` (repeatable)")
	return cmd
}

func newPodDeleteCommand() *cobra.Command {
	var grace time.Duration
	cmd := &cobra.Command{
		Use:   "delete CLUSTER/NAME",
		Short: "Delete a pod gracefully",
		Long: `Remove a pod from its Services and wait for all nodes to see the change, for at most 5
seconds. Then send SIGTERM, and SIGKILL after the grace period. The wait is skipped
during a partition. If the node's agent is down, it notices the deletion when it starts.`,
		Example: "  clustermesh testbed pod delete east/shop-1\n  clustermesh testbed pod delete east/shop-1 --grace 0s",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cluster, name, err := splitPod(args[0])
			if err != nil {
				return err
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			warning, err := bed.DeletePod(cmd.Context(), cluster, name, grace)
			if warning != "" {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning:", warning)
			}
			return err
		},
	}
	cmd.Flags().DurationVar(&grace, "grace", testbed.DefaultGrace, "time between SIGTERM and SIGKILL")
	return cmd
}

// splitPod parses CLUSTER/NAME, or CLUSTER/pod:NAME as in exec.
func splitPod(s string) (cluster, name string, err error) {
	n, err := testbed.ParseNode(s)
	if err != nil {
		return "", "", cli.UsageError("%q is not a pod: use CLUSTER/NAME, such as east/web", s)
	}
	return n.Cluster, strings.TrimPrefix(n.Node, "pod:"), nil
}

func newPodListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List pods and their state",
		Example: "  clustermesh testbed pod list\n  clustermesh testbed pod list -o json | jq -r '.[].log'",
		Args:    cobra.NoArgs,
	}
	return withOutput(cmd, func(cmd *cobra.Command, _ []string) ([]testbed.PodStatus, error) {
		bed, err := openBed(cmd)
		if err != nil {
			return nil, err
		}
		return bed.Pods()
	}, printPods)
}

// locationsAndCommand requires n arguments followed by a command. The -- between
// them is needed only if the command has flags.
func locationsAndCommand(n int, what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		dash := cmd.ArgsLenAtDash()
		switch {
		case dash >= 0 && dash != n, dash < 0 && len(args) < n:
			return cli.UsageError("specify %s, then the command after --: see %s --help", what, cmd.CommandPath())
		case len(args) <= n:
			return cli.UsageError("no command given: put it after --")
		}
		return nil
	}
}

// commandFlagError suggests -- before a command that has its own flags.
func commandFlagError(cmd *cobra.Command, err error) error {
	return cli.UsageError("%w; the command to run, with its own flags, goes after --", err)
}
