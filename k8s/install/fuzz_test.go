package install

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzHelmValues(f *testing.F) {
	o := testOptions()
	values, err := o.Values()
	if err != nil {
		f.Fatal(err)
	}
	defaults, err := os.ReadFile("../../deploy/helm/causeway/values.yaml")
	if err != nil {
		f.Fatal(err)
	}
	all, _ := parseTree(defaults)
	own, _ := parseTree(values)
	maps.Copy(all, own)
	fuzzdoc.Run(f, []string{string(values), jsonText(all)}, func(t *testing.T, text []byte) {
		r, err := parseRelease("causeway", "causeway-system", string(text))
		if err != nil || r.Options.Check() != nil {
			return
		}
		values, err := r.Options.Values()
		if err != nil {
			return
		} // YAML has no form for some control characters.
		if r, err = parseRelease("causeway", "causeway-system", string(values)); err == nil {
			err = r.Options.Check()
		}
		if err != nil {
			t.Errorf("valid options became %s: %v", values, err)
		}
	})
}

// FuzzNetConfig chains to a primary plugin's file, given an outdated file of ours.
func FuzzNetConfig(f *testing.F) {
	files := NodeFiles{Mode: ModeChained, ConfDir: f.TempDir()}
	own := "\n---\n" + `{"plugins":[{"type":"` + pluginName + `"},{"type":"istio-cni"},{"type":{}}]}`
	fuzzdoc.Run(f, []string{
		`{"cniVersion":"1.0.0","name":"a","plugins":[{"type":"calico","mtu":1400},{"type":"istio-cni"}]}` + own,
		`{"cniVersion":"0.3.1","name":"a","type":"bridge"}` + own, `{"type":{}}` + own,
	}, func(t *testing.T, text []byte) {
		write := func(name string, text []byte) {
			if err := os.WriteFile(filepath.Join(files.ConfDir, name), text, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		primary, outdated, _ := bytes.Cut(text, []byte("\n---\n"))
		write("10-primary.conflist", primary)
		write(configName, outdated)
		first, err := files.config()
		if err != nil {
			return
		}
		write(configName, first)
		if second, err := files.config(); !bytes.Equal(first, second) || !bytes.Contains(first, []byte(pluginName)) {
			t.Errorf("wrote %s, and then %s, %v", first, second, err)
		}
	})
}
