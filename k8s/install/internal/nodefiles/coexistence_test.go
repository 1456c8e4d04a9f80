package nodefiles

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/k8s/install/internal/naming"
)

// Other programs also write to the CNI configuration directory. These tests
// imitate their source code.

const calico = `{"cniVersion":"0.3.1","name":"k8s-pod-network","plugins":[{"type":"calico","ipam":{"type":"host-local"}},{"type":"portmap","capabilities":{"portMappings":true}}]}`

// first returns the configuration that a runtime or Istio uses, or Multus,
// which skips its own.
func (f Files) first(t *testing.T, skip string) string {
	t.Helper()
	entries, err := os.ReadDir(f.ConfDir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if ext := filepath.Ext(e.Name()); (ext == ".conf" || ext == ".conflist") && !strings.HasPrefix(e.Name(), ".") &&
			(skip == "" || !strings.HasPrefix(e.Name(), skip)) {
			return filepath.Join(f.ConfDir, e.Name())
		}
	}
	t.Fatal("there is no network configuration")
	return ""
}

// pluginTypes returns the types of a configuration's plugins, in order.
func pluginTypes(t *testing.T, fields map[string]any) (out []string) {
	t.Helper()
	plugins, _ := fields["plugins"].([]any)
	for _, p := range plugins {
		out = append(out, p.(map[string]any)["type"].(string))
	}
	return out
}

func readFields(t *testing.T, name string) (fields map[string]any) {
	t.Helper()
	text, err := os.ReadFile(name)
	if err == nil {
		err = json.Unmarshal(text, &fields)
	}
	if err != nil {
		t.Fatal(err)
	}
	return fields
}

func writeFields(t *testing.T, name string, fields map[string]any) {
	t.Helper()
	text, err := json.Marshal(fields)
	if err != nil {
		t.Fatal(err)
	}
	write(t, name, text)
}

// istio imitates istio/cni/pkg/install, which appends its plugin to the active
// configuration if it is missing. It reports whether the plugin was present.
func istio(t *testing.T, f Files) (content bool) {
	t.Helper()
	name := f.first(t, "")
	fields := readFields(t, name)
	if slices.Contains(pluginTypes(t, fields), "istio-cni") {
		return true
	}
	fields["plugins"] = append(fields["plugins"].([]any), map[string]any{"type": "istio-cni", "name": "istio-cni"})
	writeFields(t, name, fields)
	return false
}

// stopIstio imitates Istio's shutdown, which removes its plugin from the file
// that it last wrote.
func stopIstio(t *testing.T, name string) {
	t.Helper()
	fields := readFields(t, name)
	fields["plugins"] = slices.DeleteFunc(fields["plugins"].([]any), func(p any) bool {
		return pluginType(p) == "istio-cni"
	})
	writeFields(t, name, fields)
}

func TestBesideIstio(t *testing.T) {
	for _, istioFirst := range []bool{false, true} {
		f := testNode(t, naming.ModeChained)
		other := filepath.Join(f.ConfDir, "10-calico.conflist")
		own := filepath.Join(f.ConfDir, configName)
		write(t, other, []byte(calico))
		if istioFirst {
			istio(t, f)
		}
		prepare := func() {
			t.Helper()
			if err := Prepare(f, time.Now()); err != nil {
				t.Fatal(err)
			}
		}
		want := func(when string, all ...string) {
			t.Helper()
			if got := pluginTypes(t, readFields(t, own)); !slices.Equal(slices.Sorted(slices.Values(got)),
				slices.Sorted(slices.Values(all))) || got[0] != "calico" {
				t.Errorf("%s: plugins are %v, want %v", when, got, all)
			}
		}
		prepare()
		istio(t, f)
		for range 3 {
			if changed, err := f.follow(); changed || err != nil {
				t.Errorf("Istio's plugin was taken for a change of the network (%v)", err)
			}
			if !istio(t, f) {
				t.Error("Istio has to add its plugin again")
			}
			prepare() // as a new agent does
		}
		want("together", "calico", "portmap", PluginName, "istio-cni")

		write(t, other, []byte(strings.Replace(calico, "portmap", "bandwidth", 1)))
		if changed, err := f.follow(); !changed || err != nil {
			t.Errorf("a change of the network was not followed (%v)", err)
		}
		if !istio(t, f) && !istioFirst { // its entry in the network's own file was overwritten
			t.Error("Istio has to add its plugin again after a change of the network")
		}
		want("after a change of the network", "calico", "bandwidth", PluginName, "istio-cni")

		stopIstio(t, own)
		if changed, err := f.follow(); changed || err != nil {
			t.Errorf("Istio has gone, and its plugin is back (%v)", err)
		}
		want("after Istio", "calico", "bandwidth", PluginName)
	}
}

// multus imitates multus-cni/pkg/server/config, which delegates to the first
// configuration other than its own. It reads that at startup and when the file
// changes.
func multus(t *testing.T, f Files) {
	t.Helper()
	const own = "00-multus"
	writeFields(t, filepath.Join(f.ConfDir, own+".conf"), map[string]any{
		"cniVersion": "0.3.1", "name": "multus-cni-network", "type": "multus-shim", "delegates": []any{readFields(t, f.first(t, own))},
	})
}

func TestBesideMultus(t *testing.T) {
	f := testNode(t, naming.ModeChained)
	write(t, filepath.Join(f.ConfDir, "10-calico.conflist"), []byte(calico))
	called := func() []string {
		t.Helper()
		first := readFields(t, f.first(t, ""))
		if first["type"] != "multus-shim" {
			t.Fatalf("the runtime calls no Multus, but %v", first)
		}
		return pluginTypes(t, first["delegates"].([]any)[0].(map[string]any))
	}
	multus(t, f)
	for range 2 {
		if err := Prepare(f, time.Now()); err != nil {
			t.Fatal(err)
		}
		multus(t, f) // restarted
		if got, want := called(), []string{"calico", "portmap", PluginName}; !slices.Equal(got, want) {
			t.Errorf("Multus calls %v, want %v", got, want)
		}
		if changed, err := f.follow(); changed || err != nil {
			t.Errorf("Multus was taken for a change of the network (%v)", err)
		}
	}
	if err := Undo(f); err != nil {
		t.Fatal(err)
	}
	if got, want := called(), []string{"calico", "portmap"}; !slices.Equal(got, want) {
		t.Errorf("after Causeway, Multus calls %v, want %v", got, want)
	}
}

// A node keeps Causeway's configuration until another network is installed.
func TestGiveBackNode(t *testing.T) {
	f := testNode(t, naming.ModeCNI)
	give := func(want bool) {
		t.Helper()
		for range 2 {
			if given, err := GiveBack(f); given != want || err != nil {
				t.Errorf("given back: %v, %v, want %v", given, err, want)
			}
		}
	}
	if err := Prepare(f, time.Now()); err != nil {
		t.Fatal(err)
	}
	give(false)
	if !slices.Contains(pluginTypes(t, readFields(t, f.first(t, ""))), PluginName) {
		t.Error("pods that run cannot end: no configuration names their plugin")
	}
	if err := Prepare(f, time.Now()); err != nil {
		t.Fatal(err)
	}
	if entries, err := os.ReadDir(f.ConfDir); len(entries) != 1 || err != nil {
		t.Errorf("installed again: %v, %v", entries, err)
	}
	give(false)
	other := filepath.Join(f.ConfDir, "99-calico.conflist")
	write(t, other, []byte(calico))
	if f.first(t, "") != other {
		t.Errorf("another network has come, and in force is %s", f.first(t, ""))
	}
	give(true)
	if entries, err := os.ReadDir(f.ConfDir); len(entries) != 1 || err != nil {
		t.Errorf("left beside the other network: %v, %v", entries, err)
	}
}
