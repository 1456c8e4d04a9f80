package install

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/version"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
)

// savedData has a directory for each release, with the objects that it really rendered.
const savedData = "../../internal/upgrade/testdata/"

// eachSavedConfigMap calls test for each saved installation that has the named ConfigMap,
// with all of its ConfigMaps.
func eachSavedConfigMap(t *testing.T, name string, test func(t *testing.T, release string, all map[string]corev1.ConfigMap)) {
	files, _ := filepath.Glob(savedData + "*/install/*.yaml") // The pattern is valid.
	found := false
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		all := map[string]corev1.ConfigMap{}
		for document := range strings.SplitSeq(string(text), "\n---\n") {
			if object := kubetest.Decoded[corev1.ConfigMap](t, document); object.Kind == "ConfigMap" {
				all[object.Name] = object
			}
		}
		if _, has := all[name]; !has {
			continue
		}

		found = true
		file = strings.TrimPrefix(filepath.ToSlash(file), savedData)
		release, _, _ := strings.Cut(file, "/")
		t.Run(file, func(t *testing.T) { test(t, release, all) })
	}
	if !found {
		t.Fatalf("no installation in %s has the ConfigMap %s", savedData, name)
	}
}

// wantKept reports each field of before that has another value in after.
func wantKept(t *testing.T, path string, before, after any) {
	t.Helper()
	fields, isObject := before.(map[string]any)
	if !isObject && !reflect.DeepEqual(before, after) {
		t.Errorf("%s has changed from %v to %v", path, before, after)
	}

	now, _ := after.(map[string]any)
	for name, value := range fields {
		wantKept(t, path+"."+name, value, now[name])
	}
}

func TestOptionsOfEveryReleaseOpenWhole(t *testing.T) {
	eachSavedConfigMap(t, OptionsName, func(t *testing.T, release string, all map[string]corev1.ConfigMap) {
		cluster := clusterOf(t, map[string]string{OptionsName: jsontree.Text(all[OptionsName])})
		o, err := cluster.Installed(t.Context(), all[OptionsName].Namespace)
		if err != nil {
			t.Fatal(err)
		}

		// These are the steps of an upgrade without flags.
		has := *o
		o.SetDefaults()
		if err := has.CheckChange(o); err != nil {
			t.Error(err)
		}
		if err := o.Check(); err != nil {
			t.Error(err)
		}
		stored, err := o.ConfigMap()
		if err != nil {
			t.Fatal(err)
		}

		before := kubetest.Decoded[map[string]any](t, all[OptionsName].Data[options.StoredKey])
		masquerades := before["masqueradePeers"] == true
		delete(before, "masqueradePeers")
		after := kubetest.Decoded[map[string]any](t, stored.Data[options.StoredKey])
		wantKept(t, "options", before, after)
		wantKept(t, "new options", after, before)

		// A rollback reads what the upgrade has stored, and restores the previous release's settings.
		stored.APIVersion = "v1"
		stored.Kind = "ConfigMap"
		o, err = clusterOf(t, map[string]string{OptionsName: jsontree.Text(stored)}).Installed(t.Context(), stored.Namespace)
		if err != nil {
			t.Fatal(err)
		}
		o.RollsBack = true
		restored, err := o.ConfigMap()
		if err != nil {
			t.Fatal(err)
		}
		if got := kubetest.Decoded[map[string]any](t, restored.Data[options.StoredKey])["masqueradePeers"] == true; got != masquerades {
			t.Errorf("after a rollback, masqueradePeers is %t", got)
		}
		if got, want := configOf(t, *o), all[AgentName].Data["agent.yaml"]; version.IsPrevious(release) && got != want {
			t.Errorf("the agents' configuration has changed from\n%s\nto\n%s", want, got)
		}
	})
}

// "helm upgrade --reuse-values" keeps a release's values, including its chart's defaults.
func TestValuesOfEveryReleaseOpenWhole(t *testing.T) {
	eachSavedConfigMap(t, setupName, func(t *testing.T, release string, all map[string]corev1.ConfigMap) {
		r, err := options.ParseRelease("causeway", DefaultNamespace, all[setupName].Data[valuesKey])
		if err != nil {
			t.Fatal(err)
		}
		r.SetDefaults()
		if err := r.Check(); err != nil {
			t.Error(err)
		}

		values, err := r.HelmValues()
		if err != nil {
			t.Fatal(err)
		}
		given, err := os.ReadFile(savedData + release + "/install/helm.values")
		if err != nil {
			t.Fatal(err)
		}
		wantKept(t, "values", kubetest.Decoded[any](t, string(given)), kubetest.Decoded[any](t, string(values)))
	})
}

func TestPodsOfThePreviousChartAreSupported(t *testing.T) {
	text, err := os.ReadFile(savedData + version.Previous + "/chart/default.yaml")
	if err != nil {
		t.Fatal(err)
	}

	checked := 0
	for document := range strings.SplitSeq(string(text), "\n---\n") {
		workload := kubetest.Decoded[struct {
			Spec struct{ Template corev1.PodTemplateSpec }
		}](t, document)
		pod := workload.Spec.Template
		if isSupported := templateMarks[pod.Labels[naming.LabelComponent]]; isSupported != nil {
			checked++
			if !isSupported(&pod.Spec) {
				t.Errorf("the setup Job would reject its %s pods", pod.Labels[naming.LabelComponent])
			}
		}
	}
	if checked != len(templateMarks) {
		t.Errorf("found %d of the %d components", checked, len(templateMarks))
	}
}
