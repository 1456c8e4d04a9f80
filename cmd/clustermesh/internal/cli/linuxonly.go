//go:build !linux || client

package cli

import "github.com/spf13/cobra"

// LinuxOnly returns a stub that fails with "needs Linux", whatever its arguments.
func LinuxOnly(name, short string) *cobra.Command {
	return Unavailable(name, short+" (Linux only)",
		"needs Linux: this build has only the commands that manage clusters through --context")
}

// Hidden omits a command from help.
func Hidden(cmd *cobra.Command) *cobra.Command {
	cmd.Hidden = true
	return cmd
}
