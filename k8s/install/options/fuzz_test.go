package options_test

import (
	"maps"
	"os"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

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

// FuzzStoredOptions checks that an upgrade does not change the valid options that it stores again.
func FuzzStoredOptions(f *testing.F) {
	minimal := sample.Minimal()
	full := sample.Minimal()
	sample.WithUI(&full)
	full.GlobalDNS = sample.GlobalDNS()

	var seeds []string
	for _, o := range []options.Options{minimal, full} {
		stored, err := o.ConfigMap()
		if err != nil {
			f.Fatal(err)
		}
		seeds = append(seeds, stored.Data[options.StoredKey])
	}
	seeds = append(seeds, seeds[0]+"masqueradePeers: true\nacknowledge: [scope-bypassed]\n")

	fuzzdoc.Run(f, seeds, func(t *testing.T, text []byte) {
		given := &corev1.ConfigMap{Data: map[string]string{options.StoredKey: string(text)}}
		o, err := options.ParseStored(given, yaml.UnmarshalStrict)
		if err == nil {
			err = o.Check()
		}
		if err != nil && slices.Contains(seeds, string(text)) {
			t.Errorf("a seed is rejected: %v", err)
		}
		if err != nil {
			return
		}

		stored, err := o.ConfigMap()
		if err != nil {
			return // YAML has no form for some control characters.
		}

		again, err := options.ParseStored(stored, yaml.UnmarshalStrict)
		if err != nil {
			t.Fatalf("valid options are stored as %v: %v", stored.Data, err)
		}
		storedAgain, err := again.ConfigMap()
		if err != nil {
			t.Fatal(err)
		}
		if !maps.Equal(storedAgain.Data, stored.Data) {
			t.Errorf("%v becomes %v", stored.Data, storedAgain.Data)
		}
	})
}
