//go:build !linux || client

package main

import (
	"errors"

	"github.com/spf13/cobra"
)

// This file replaces the commands that need Linux in the client-only build.

func newAgentCommand() *cobra.Command { return linuxOnly("agent", "Run the node agent") }
func newProxyCommand() *cobra.Command { return linuxOnly("proxy", "Run the L7 proxy") }
func newSharedUICommand() *cobra.Command {
	return linuxOnly("shared-ui", "Run the web UI that teams share")
}
func newDNSCommand() *cobra.Command { return linuxOnly("dns", "Run the DNS server") }
func newCNICommand() *cobra.Command { return hidden(linuxOnly("cni", "Run as a CNI plugin")) }

func newControllerCommand() *cobra.Command {
	return linuxOnly("controller", "Run the cluster's controller")
}

func newPrepareNodeCommand(*env) *cobra.Command {
	return linuxOnly("prepare-node", "Prepare or clean up a Kubernetes node")
}

func newWireGuardCommand(*env) *cobra.Command {
	return hidden(linuxOnly("wireguard", "Run a userspace WireGuard device"))
}

func newTransitCommand(*env) *cobra.Command {
	return hidden(linuxOnly("transit", "Run a node's transit process"))
}

func newDNSServerCommand(*env) *cobra.Command {
	return hidden(linuxOnly("dns-server", "Run a node's global DNS server"))
}

func newDemoCommand(*env) *cobra.Command    { return linuxOnly("demo", "Run a two-cluster demo") }
func newTestbedCommand(*env) *cobra.Command { return linuxOnly("testbed", "Run local test clusters") }
func newSimCommand(*env) *cobra.Command     { return linuxOnly("sim", "Run simulations") }

// newKVStoreCommand keeps the subcommands that work through --context.
func newKVStoreCommand(e *env) *cobra.Command {
	cmd := linuxOnly("kvstore", "Run the cluster's etcd")
	cmd.Short = "Back up or restore the cluster's etcd"
	cmd.Long = cmd.Short + ". Running or initializing etcd needs Linux."
	cmd.AddCommand(linuxOnly("init", "Initialize an external etcd"), newKVStoreBackupCommand(e), newKVStoreRestoreCommand(e))
	return cmd
}

// linuxOnly returns a command that says that it needs Linux, whatever its
// arguments.
func linuxOnly(name, short string) *cobra.Command {
	return &cobra.Command{
		Use:                name,
		Short:              short + " (Linux only)",
		Args:               cobra.ArbitraryArgs,
		FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true},
		// RunE is wrapped in flag checks, whose errors would mislead here.
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			return usageError("%s needs Linux: this build has only the commands that manage clusters through --context", cmd.CommandPath())
		},
		RunE: func(*cobra.Command, []string) error { return nil },
	}
}

func hidden(cmd *cobra.Command) *cobra.Command {
	cmd.Hidden = true
	return cmd
}

func runIfPlugin() {}

// localTestbed finds no test-beds, because they need Linux.
type localTestbed struct{}

func (localTestbed) SocketHere() (string, bool) { return "", false }
func (localTestbed) Nodes(string) []string      { return nil }

func (localTestbed) SocketOf(string, string) (string, error) {
	return "", errors.New("--node without --context selects a test-bed node, which needs Linux: add --context NAME")
}
