package cli

import "github.com/spf13/cobra"

// Unavailable stands in for a command that this build omits. Whatever its arguments,
// it fails with its own name, followed by why.
func Unavailable(name, short, why string) *cobra.Command {
	return &cobra.Command{
		Use:                name,
		Short:              short,
		Args:               cobra.ArbitraryArgs,
		FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true},
		// RunE is wrapped in flag checks, whose errors would mislead here.
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			return UsageError("%s %s", cmd.CommandPath(), why)
		},
		RunE: func(*cobra.Command, []string) error { return nil },
	}
}
