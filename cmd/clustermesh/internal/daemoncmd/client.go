//go:build !linux || client

package daemoncmd

import (
	"causeway/cmd/clustermesh/internal/cli"

	"github.com/spf13/cobra"
)

// This file replaces the commands that need Linux in the client-only build.

func NewAgentCommand() *cobra.Command { return cli.LinuxOnly("agent", "Run the node agent") }
func NewProxyCommand() *cobra.Command { return cli.LinuxOnly("proxy", "Run the L7 proxy") }
func NewSharedUICommand() *cobra.Command {
	return cli.LinuxOnly("shared-ui", "Run the web UI that teams share")
}
func NewDNSCommand() *cobra.Command { return cli.LinuxOnly("dns", "Run the DNS server") }
func NewCNICommand() *cobra.Command { return cli.Hidden(cli.LinuxOnly("cni", "Run as a CNI plugin")) }

func NewControllerCommand() *cobra.Command {
	return cli.LinuxOnly("controller", "Run the cluster's controller")
}

func NewPrepareNodeCommand(*cli.Env) *cobra.Command {
	return cli.LinuxOnly("prepare-node", "Prepare or clean up a Kubernetes node")
}

func NewWireGuardCommand(*cli.Env) *cobra.Command {
	return cli.Hidden(cli.LinuxOnly("wireguard", "Run a userspace WireGuard device"))
}

func NewTransitCommand(*cli.Env) *cobra.Command {
	return cli.Hidden(cli.LinuxOnly("transit", "Run a node's transit process"))
}

func NewDNSServerCommand(*cli.Env) *cobra.Command {
	return cli.Hidden(cli.LinuxOnly("dns-server", "Run a node's global DNS server"))
}

func NewHostDNSCommand() *cobra.Command {
	return cli.Hidden(cli.LinuxOnly("host-dns", "Run a host's DNS server"))
}

func NewNetworkCommand(*cli.Env) *cobra.Command {
	return cli.LinuxOnly("network", "Connect containers on a host without Kubernetes")
}

// NewKVStoreCommand keeps the subcommands that work through --context.
func NewKVStoreCommand(e *cli.Env) *cobra.Command {
	cmd := cli.LinuxOnly("kvstore", "Run the cluster's etcd")
	cmd.Short = "Back up or restore the cluster's etcd"
	cmd.Long = cmd.Short + ". Running or initializing etcd needs Linux."
	cmd.AddCommand(cli.LinuxOnly("init", "Initialize an external etcd"), newKVStoreBackupCommand(e), newKVStoreRestoreCommand(e))
	return cmd
}

func RunIfPlugin() {}
