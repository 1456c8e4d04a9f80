package k8s

import (
	"encoding/json"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func TestCertificateRequestProgress(t *testing.T) {
	const approved = `{type: Approved, status: "True"}, `
	for conditions, want := range map[string]string{
		``:       "waiting for approval",
		approved: "waiting for the issuer",
		approved + `{type: Ready, status: "False", reason: Pending, message: m}`: "waiting for the issuer: m",
		approved + `{type: Ready, status: "False", reason: Failed, message: m}`:  "error: failed: m",
		approved + `{type: Ready, status: "True"}`:                               "",
		`{type: Denied, status: "True", reason: policy, message: m}`:             "error: denied by policy: m",
		`{type: InvalidRequest, status: "True", message: m}`:                     "error: invalid: m",
	} {
		var status certificateRequestStatus
		text, err := yaml.YAMLToJSON([]byte(`{certificate: eA==, conditions: [` + strings.TrimSuffix(conditions, ", ") + `]}`))
		if err != nil || json.Unmarshal(text, &status) != nil {
			t.Fatalf("%s: %v", conditions, err)
		}
		got, err := status.progress()
		if err != nil {
			got = "error: " + err.Error()
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", conditions, got, want)
		}
	}
}
