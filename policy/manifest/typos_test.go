package manifest

import (
	"strings"
	"testing"
)

func TestMistypedGlobalKeepsANamespaceLocal(t *testing.T) {
	for annotation, want := range map[string]bool{
		`"clustermesh.cilium.io/globl": "false"`: true,
		`"clustermesh.cilium.io/globl": "true"`:  false,
		`"example.com/global": "false"`:          false,
	} {
		d, err := Read("east", []byte(`{"apiVersion": "v1", "kind": "Namespace",
			"metadata": {"name": "shop", "annotations": {`+annotation+`}}}`))
		if err != nil || d.Local != want {
			t.Errorf("with %s, local is %t: %v", annotation, d.Local, err)
		}
	}
}

func TestMistypedShareIsReported(t *testing.T) {
	d, err := Read("east", []byte(`{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
		"metadata": {"namespace": "shop", "name": "p", "annotations": {"causeway.io/shared": "*"}}, "spec": {"podSelector": {}}}`))
	if err != nil {
		t.Fatal(err)
	}

	if _, err := Parse(&d); err == nil || !strings.Contains(err.Error(), "did you mean causeway.io/share?") {
		t.Errorf("the policy has the error %v", err)
	}
}
