package peerings

import (
	"testing"

	"sigs.k8s.io/yaml"
)

// The API server would prune a typo such as "exports", and the default is everything.
func TestMisspelledScopesReachTheController(t *testing.T) {
	type schema struct {
		Keeps      bool `json:"x-kubernetes-preserve-unknown-fields"`
		Properties map[string]schema
	}
	var crd struct {
		Spec struct {
			Versions []struct {
				Schema struct{ OpenAPIV3Schema schema }
			}
		}
	}
	if err := yaml.Unmarshal(Definition, &crd); err != nil {
		t.Fatal(err)
	}

	spec := crd.Spec.Versions[0].Schema.OpenAPIV3Schema.Properties["spec"]
	if !spec.Keeps || !spec.Properties["acceptIntroductions"].Keeps {
		t.Error("the API server prunes unknown fields")
	}
}
