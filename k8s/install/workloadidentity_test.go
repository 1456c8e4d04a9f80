package install

import (
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/sample"
)

func TestUnusedWorkloadIdentityLeavesNoTrace(t *testing.T) {
	objects, err := Objects(sample.Minimal())
	if err != nil {
		t.Fatal(err)
	}
	text, err := yaml.Marshal(objects)
	for _, word := range []string{"workloadIdentity", "nodeAPI", "causeway-node-api", "node-api-token", WorkloadCAName} {
		if err != nil || strings.Contains(string(text), word) {
			t.Errorf("the objects mention %s (%v)", word, err)
		}
	}
}
