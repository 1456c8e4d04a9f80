package installcmd

import (
	"slices"
	"testing"

	"github.com/spf13/pflag"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/installopt"
	"causeway/k8s/install/options"
)

// Flags reach their fields by reflection, so the compiler cannot check the types.
func TestEveryFlagSetsItsOption(t *testing.T) {
	samples := []string{"7", "true", "false", "nodeport", "10.0.0.0/8", "requests.cpu=1", "{verdicts: [dropped]}"}
	NewInstallCommand(&cli.Env{}).Flags().VisitAll(func(f *pflag.Flag) {
		option := installopt.ByFlag(f.Name)
		if slices.Contains(runFlags, f.Name) || f.Name == "set" || f.Name == cli.HelpAllFlag || option.Stored == installopt.NotStored {
			return
		}
		if !slices.ContainsFunc(samples, func(text string) bool {
			flags := new(pflag.FlagSet)
			o := new(options.Options)
			values := addOptionFlags(flags)
			return flags.Set(f.Name, text) == nil && values.apply(flags, o) == nil && option.IsSet(o)
		}) {
			t.Errorf("--%s sets no option of internal/installopt with any of %q", f.Name, samples)
		}
	})
}
