//go:build linux && !client && !image

package testbedcmd

import (
	"errors"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

// The shell's exit codes for a program that it cannot run.
const (
	exitNotFound = 127
	exitNotRun   = 126
)

func newTestbedExecCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "exec PLACE -- COMMAND…",
		Short: "Run a command in a test-bed network namespace",
		Long: `Run a command in the test-bed, attached to this terminal. PLACE is one of:

  CLUSTER/NODE       a node; clustermesh commands use its agent
  CLUSTER/pod:NAME   a pod, including its Service load balancing
  CLUSTER/kvstore    a cluster's etcd host
  CLUSTER/vm         another machine in the subnet (aws, azure and calico networks)
  machine:NAME       a bare machine from "testbed machine add", with its own files
  underlay           the node network, with one bridge port per node
  world              an external host (with --kubernetes)

Returns the command's exit code, or 127 if it is not found.`,
		Example: `  clustermesh testbed exec east/node1 -- clustermesh service list
  clustermesh testbed exec west/pod:client -- curl -s http://100.64.64.1/
  clustermesh testbed exec underlay -- tcpdump -n -i br0 udp port 4789
  clustermesh testbed exec east/node2 -- bash`,
		Args: locationsAndCommand(1, "a place"),
		RunE: func(cmd *cobra.Command, args []string) error {
			target, err := testbed.ParseTarget(args[0])
			if err != nil {
				return cli.UsageError("%w", err)
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			err = bed.Become(target, args[1:])
			switch {
			case errors.Is(err, testbed.ErrNoCommand):
				return &cli.ExitError{Code: exitNotFound, Err: err}
			case errors.Is(err, testbed.ErrCannotRun):
				return &cli.ExitError{Code: exitNotRun, Err: err}
			}
			return err
		},
	}
	cmd.SetFlagErrorFunc(commandFlagError)
	return cmd
}
