package install

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/kube"
)

// The files are the output of "policy suggest" for every kind of peer.
func TestSuggestedPoliciesPassTheSchemas(t *testing.T) {
	testenv.Release(t, testenv.Install)
	_, c := installed(t)
	read := func(file string) []kube.Entry {
		t.Helper()
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		all, err := kube.ParseDocuments(text)
		if err != nil {
			t.Fatal(err)
		}
		return all
	}
	create := func(e kube.Entry) error {
		e.SetNamespace("default")
		_, err := c.api.Resource(e).Create(t.Context(), e.Unstructured,
			metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}, FieldValidation: metav1.FieldValidationStrict})
		return err
	}
	const testdata = "../../observe/diagnose/suggest/testdata/"
	policies := append(read(testdata+"ciliumnetworkpolicy.yaml"), read(testdata+"networkpolicy.yaml")...)
	createAll := func(schemas string) {
		for _, e := range policies {
			if err := create(e); err != nil {
				t.Errorf("with %s CRD: %v", schemas, err)
			}
		}
	}
	createAll("Causeway's")

	dir, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "github.com/cilium/cilium").Output()
	if err != nil {
		t.Fatal(err)
	}
	crd := read(strings.TrimSpace(string(dir)) + "/pkg/k8s/apis/cilium.io/client/crds/v2/ciliumnetworkpolicies.yaml")[0]
	_, err = c.api.Resource(crd).Apply(t.Context(), crd.GetName(), crd.Unstructured, kube.ApplyOptions(true, false))
	if err != nil {
		t.Fatal(err)
	}
	// Only Cilium's schema limits a name's characters.
	probe := kube.OfKind("cilium.io/v2", "CiliumNetworkPolicy")
	probe.SetName("probe")
	probe.Object["spec"] = map[string]any{"endpointSelector": map[string]any{}, "egress": []any{
		map[string]any{"toFQDNs": []any{map[string]any{"matchName": "*"}}},
	}}
	testenv.Eventually(t, "Cilium's CRD is in use", func() bool { return create(probe) != nil })
	createAll("Cilium's")
}
