package options_test

import (
	"maps"
	"os"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func FuzzHelmValues(f *testing.F) {
	o := sample.Minimal()
	values, err := o.HelmValues()
	if err != nil {
		f.Fatal(err)
	}
	defaults, err := os.ReadFile("../../../deploy/helm/causeway/values.yaml")
	if err != nil {
		f.Fatal(err)
	}
	all, _ := jsontree.Parse(defaults)
	own, _ := jsontree.Parse(values)
	maps.Copy(all, own)
	fuzzdoc.Run(f, []string{string(values), jsontree.Text(all)}, func(t *testing.T, text []byte) {
		r, err := options.ParseRelease("causeway", "causeway-system", string(text))
		if err != nil || r.Options.Check() != nil {
			return
		}
		values, err := r.Options.HelmValues()
		if err != nil {
			return
		} // YAML has no form for some control characters.
		if r, err = options.ParseRelease("causeway", "causeway-system", string(values)); err == nil {
			err = r.Options.Check()
		}
		if err != nil {
			t.Errorf("valid options became %s: %v", values, err)
		}
	})
}
