//go:build !linux || client

package peercmd

import (
	"causeway/cmd/clustermesh/internal/cli"

	"github.com/spf13/cobra"
)

// This file replaces the commands that need Linux in the client-only build.

func NewJoinCommand(*cli.Env) *cobra.Command {
	return cli.LinuxOnly("join", "Join this host to a mesh")
}
func NewLeaveCommand(*cli.Env) *cobra.Command {
	return cli.LinuxOnly("leave", "Remove this host from its mesh")
}

func NewSuperviseCommand() *cobra.Command {
	return cli.Hidden(cli.LinuxOnly("supervise", "Keep a joined host's service running"))
}
