package install

import (
	"strings"
	"testing"

	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/sample"
	"causeway/policy"
)

func TestPolicyModeKeepsTheUIClosed(t *testing.T) {
	never := policy.Mode{Enforcement: policy.EnforceNever}
	if never.Suspends(policy.Ref{Kind: policy.KindNetworkPolicy, Name: UIName}) {
		t.Error("the UI's NetworkPolicy is not enforced")
	}
}

func TestPolicyModeInTheChart(t *testing.T) {
	objects, err := renderWith(t, sample.Minimal(), "policy: {mode: always, audit: true}")
	config := jsontree.Text(objects["ConfigMap "+DefaultNamespace+"/"+AgentName])
	if err != nil || !strings.Contains(config, `policy:\n  mode: \"always\"\n  audit: true`) {
		t.Errorf("the agents get %s, error: %v", config, err)
	}
	o := sample.Minimal()
	o.Policy.Mode = "strict"
	if _, err := renderWith(t, sample.Minimal(), "policy: {mode: strict}"); err == nil || o.Check() == nil {
		t.Errorf("an unknown mode: Helm returns %v, and the CLI %v", err, o.Check())
	}
}
