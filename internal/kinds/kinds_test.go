package kinds

import (
	"slices"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/internal/annotations"
)

func TestTableIsWellFormed(t *testing.T) {
	var names []string
	for _, k := range All {
		if slices.Contains(names, k.Name) || len(k.Versions) == 0 || k.Status&^k.Users != 0 {
			t.Errorf("%s must be listed once, with Versions, and with Status among its Users", k.Name)
		}
		names = append(names, k.Name)
	}
	for _, a := range annotations.All() {
		for _, name := range a.On {
			if !slices.Contains(names, name) {
				t.Errorf("a rollback would miss %s, because the table lacks %s", a.Name, name)
			}
		}
	}
}

func TestDefinitionsMatchTheirRows(t *testing.T) {
	owned := All.Where(Kind.Owned)
	if files, _ := crds.ReadDir("crds"); len(files) != len(owned) {
		t.Errorf("crds has %v, but the table only %v", files, owned.Resources(".yaml"))
	}
	for _, k := range owned {
		var crd struct {
			Metadata struct{ Name string }
			Spec     struct {
				Scope    string
				Names    struct{ Kind string }
				Versions []struct{ Name string }
			}
		}
		if err := yaml.Unmarshal(k.Definition(), &crd); err != nil {
			t.Fatal(err)
		}
		if s := crd.Spec; crd.Metadata.Name != k.CRDName() || s.Names.Kind != k.Name ||
			(s.Scope == "Cluster") != k.ClusterScoped || s.Versions[0].Name != k.Versions[0] {
			t.Errorf("the CRD %+v differs from %+v", crd, k)
		}
	}
}
