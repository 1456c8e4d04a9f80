//go:build !linux || client

package cli

import "github.com/spf13/cobra"

// LinuxOnly returns a stub that fails with "needs Linux", whatever its arguments.
func LinuxOnly(name, short string) *cobra.Command {
	return &cobra.Command{
		Use:                name,
		Short:              short + " (Linux only)",
		Args:               cobra.ArbitraryArgs,
		FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true},
		// RunE is wrapped in flag checks, whose errors would mislead here.
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			return UsageError("%s needs Linux: this build has only the commands that manage clusters through --context", cmd.CommandPath())
		},
		RunE: func(*cobra.Command, []string) error { return nil },
	}
}

// Hidden omits a command from help.
func Hidden(cmd *cobra.Command) *cobra.Command {
	cmd.Hidden = true
	return cmd
}
