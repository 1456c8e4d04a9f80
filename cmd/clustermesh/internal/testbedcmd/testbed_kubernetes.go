//go:build linux && !client && !image

package testbedcmd

import (
	"fmt"
	"net/netip"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedKubernetesCommand() *cobra.Command {
	cluster := func(use, short, long, example string, run func(*cobra.Command, *testbed.Bed, string, string) error) *cobra.Command {
		return &cobra.Command{
			Use: use, Short: short, Long: long, Example: example,
			Args: func(cmd *cobra.Command, args []string) error {
				if len(args) != 2 {
					return cli.UsageError("specify a cluster and a file: %s", cmd.UseLine())
				}
				return nil
			},
			RunE: func(cmd *cobra.Command, args []string) error {
				bed, err := openBed(cmd)
				if err != nil {
					return err
				}
				return showLog(cmd, run(cmd, bed, args[0], args[1]))
			},
		}
	}
	snapshot := cluster("snapshot CLUSTER FILE", "Save a snapshot of a cluster's Kubernetes state",
		"Save the API server's etcd to FILE in etcd's snapshot format.",
		"  clustermesh testbed kubernetes snapshot west /tmp/west.db",
		func(cmd *cobra.Command, bed *testbed.Bed, cluster, file string) error {
			return bed.SnapshotKubernetes(cmd.Context(), cluster, file)
		})
	restore := cluster("restore CLUSTER FILE", "Restore a cluster's Kubernetes state from a snapshot",
		`Stop the API server, replace its etcd data with a snapshot, and restart both. Later
changes are lost, and clients' watches expire so that they relist. An invalid snapshot
changes nothing.`,
		"  clustermesh testbed kubernetes restore west /tmp/west.db",
		func(cmd *cobra.Command, bed *testbed.Bed, cluster, file string) error {
			return bed.RestoreKubernetes(cmd.Context(), cluster, file)
		})
	build := &cobra.Command{
		Use:   "build",
		Short: "Build the test-bed's Kubernetes binary",
		Long: `Build the test-bed's Kubernetes binary unless it is cached, and print its path. This
takes a few minutes, needs Go, and must run inside a Causeway checkout.`,
		Example: "  clustermesh testbed kubernetes build",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			program, err := testbed.BuildKubernetes(cmd.Context(), func(e testbed.Event) {
				fmt.Fprintf(cmd.ErrOrStderr(), "%6.2fs  %s\n", e.Elapsed.Seconds(), e.Text)
			})
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), program)
			}
			return err
		},
	}
	return cli.ParentCommand("kubernetes", "Build, snapshot and restore the test-bed's Kubernetes", snapshot.Example+"\n"+restore.Example, build, snapshot, restore)
}

// newTestbedForwardCommand returns the hidden command that exposes a test-bed
// cluster's API server.
func newTestbedForwardCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "forward NAMESPACE ADDRESS",
		Short:   "Forward an inherited listener's connections into a network namespace",
		Example: "  clustermesh testbed forward cw-east-kvstore 172.29.1.2:6443",
		Hidden:  true,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 {
				return cli.UsageError("specify a network namespace, and an address and port in it")
			}
			if _, err := netip.ParseAddrPort(args[1]); err != nil {
				return cli.UsageError("invalid address %q: use IP:PORT", args[1])
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			return testbed.Forward(cmd.Context(), args[0], args[1])
		},
	}
}

// newTestbedWorldCommand returns the hidden command that runs on a test-bed's
// external host.
func newTestbedWorldCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "world",
		Short:   "Serve ports 80 and 7 as the test-bed's external host",
		Example: "  clustermesh testbed world",
		Hidden:  true,
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return testbed.World(cmd.Context()) },
	}
}

// newTestbedEgressCommand returns the hidden command through which API servers
// reach nodes and pods.
func newTestbedEgressCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "egress CLUSTER",
		Short:   "Proxy an API server's connections into its cluster",
		Example: "  clustermesh testbed egress east",
		Hidden:  true,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError("name a cluster")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			return testbed.Egress(cmd.Context(), testbedDir(cmd), args[0])
		},
	}
}
