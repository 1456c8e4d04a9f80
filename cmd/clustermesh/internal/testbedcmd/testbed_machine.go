//go:build linux && !client && !image

package testbedcmd

import (
	"context"
	"fmt"
	"net/netip"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedMachineCommand() *cobra.Command {
	var o testbed.MachineOptions
	add := machineCommand("add", "Boot a Linux host that belongs to no cluster",
		`Boot a machine with its own namespaces and systemd. Its root file system is a
copy-on-write view of this host's, kept in memory, with clustermesh in /usr/bin. It starts
none of this host's services. Run commands on it with "testbed exec machine:NAME".`,
		"is up", func(ms testbed.Machines, ctx context.Context, name string) error { return ms.Add(ctx, name, o) })
	add.ValidArgsFunction = cobra.NoFileCompletions
	add.Flags().StringVar(&o.NAT, "nat", "", "put it on the private `NETWORK` of this name, which can only dial out")
	add.Flags().StringVar(&o.CopyOf, "copy-of", "", "start it from a snapshot of this `MACHINE`")
	add.Flags().TextVar(&o.Reuse, "address", netip.Addr{}, "give it the `IP` of a removed machine")
	add.Flags().BoolVar(&o.NoSystemd, "no-systemd", false, "only run /etc/rc.local at boot")
	return cli.ParentCommand("machine", "Add, kill and reboot bare Linux hosts",
		`  clustermesh testbed machine add vm1 --nat office
  clustermesh testbed exec machine:vm1 -- bash`, add,
		machineCommand("kill", "Cut a machine's power", `Cut a machine's power. "machine reboot" starts it again.`,
			"is off", testbed.Machines.Kill),
		machineCommand("reboot", "Reboot a machine",
			"Cut a machine's power and start it. It keeps its address, and its files outside /run.",
			"has rebooted", testbed.Machines.Reboot),
		machineCommand("readdress", "Give a machine another IP address",
			"Change a machine's address, like a new DHCP lease. If it is off, it boots with the new one.",
			"has a new address", testbed.Machines.Readdress),
		machineCommand("remove", "Delete a machine", "Cut a machine's power, and delete its files.",
			"was removed", testbed.Machines.Remove))
}

func machineCommand(
	verb, short, long, done string, do func(testbed.Machines, context.Context, string) error,
) *cobra.Command {
	return &cobra.Command{
		Use: verb + " NAME", Short: short, Long: long, Example: "  clustermesh testbed machine " + verb + " vm1",
		Args: cobra.ExactArgs(1), ValidArgsFunction: completeMachines,
		RunE: func(cmd *cobra.Command, args []string) error {
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			machines := testbed.MachinesOf(bed)
			name := args[0]
			if err := do(machines, cmd.Context(), name); err != nil {
				return showLog(cmd, err)
			}
			if m, err := machines.Get(name); err == nil {
				name = fmt.Sprintf("%s (%s)", name, m.Address)
			}
			fmt.Fprintln(cmd.OutOrStdout(), "machine", name, done)
			return nil
		},
	}
}

func completeMachines(cmd *cobra.Command, args []string, _ string) (names []string, _ cobra.ShellCompDirective) {
	if bed, err := openBed(cmd); err == nil && len(args) == 0 {
		if s, err := bed.State(); err == nil {
			for _, m := range s.Machines {
				names = append(names, m.Name)
			}
		}
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}
