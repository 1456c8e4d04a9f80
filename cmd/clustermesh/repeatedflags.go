package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// rejectRepeatedFlags makes it a usage error to give different values to a flag that holds one.
// pflag would keep the last. args is the command line.
func rejectRepeatedFlags(root *cobra.Command, args []string) {
	wrapEach(root, func(inner func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
		return func(c *cobra.Command, positional []string) error {
			if _, own, _ := root.Find(args); !c.DisableFlagParsing {
				if err := findRepeatedFlag(c.Flags(), own); err != nil {
					return err
				}
			}
			return inner(c, positional)
		}
	})
}

func findRepeatedFlag(flags *pflag.FlagSet, args []string) (repeated error) {
	given := map[*pflag.Flag]string{}

	// The arguments have been accepted, and this sets no flag.
	_ = flags.ParseAll(args, func(f *pflag.Flag, value string) error {
		if earlier, seen := given[f]; seen && earlier != value && !isRepeatable(f) {
			repeated = fmt.Errorf("--%s takes one value, but got several: remove all but one", f.Name)
		}
		given[f] = value
		return nil
	})
	return repeated
}

// isRepeatable reports whether a flag's values add up.
func isRepeatable(f *pflag.Flag) bool {
	_, isSlice := f.Value.(pflag.SliceValue)
	_, adds := f.Value.(interface{ Repeatable() })
	return isSlice || adds || strings.HasPrefix(f.Value.Type(), "stringTo")
}
