package main

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// acceptDays lets the durations of a command begin with days, as in 1d or 2d12h.
func acceptDays(c *cobra.Command) {
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "duration" {
			f.Value = withDays{f.Value}
		}
	})
}

type withDays struct{ pflag.Value }

func (v withDays) Set(text string) error {
	number, rest, hasDays := strings.Cut(text, "d")
	if days, err := strconv.ParseUint(number, 10, 16); hasDays && err == nil {
		text = fmt.Sprintf("%dh%s", 24*days, rest)
	}
	return v.Value.Set(text)
}
