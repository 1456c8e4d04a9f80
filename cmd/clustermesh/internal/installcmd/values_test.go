package installcmd

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/helmvalues"

	"github.com/spf13/pflag"
)

// A message that names a flag must be able to name a value of the chart instead.
func TestEveryInstallFlagHasAHelmValue(t *testing.T) {
	type schema struct{ Properties map[string]json.RawMessage }
	text, err := os.ReadFile("../../../../deploy/helm/causeway/values.schema.json")
	if err != nil {
		t.Fatal(err)
	}
	NewInstallCommand(&cli.Env{}).Flags().VisitAll(func(f *pflag.Flag) {
		value, ok := helmvalues.OfFlag(f.Name)
		if !ok {
			if !slices.Contains(runFlags, f.Name) {
				t.Errorf("add --%s to internal/helmvalues", f.Name)
			}
			return
		}
		at := text
		for name := range strings.SplitSeq(value, ".") {
			var s schema
			if err := json.Unmarshal(at, &s); err != nil || s.Properties[name] == nil {
				t.Errorf("--%s: the chart has no value %s (%v)", f.Name, value, err)
				return
			}
			at = s.Properties[name]
		}
	})
}
