package helmvalues

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAdvice(t *testing.T) {
	for text, want := range map[string]string{
		"run clustermesh upgrade --max-backends N":                "set the Helm value limits.backends=N",
		"migrate with clustermesh upgrade --node-credentials, or": "migrate with the Helm value nodeCredentials=true, or",
		"a free port (clustermesh upgrade --vxlan-port)":          "a free port (the Helm value vxlanPort)",
		"with clustermesh upgrade --transit loadbalancer":         "with the Helm value transit.service=LoadBalancer",
		"run clustermesh upgrade --context east --gateway=false":  "set the Helm value gateway.enabled=false",
		"it does not exist: run clustermesh upgrade":              "it does not exist: run helm upgrade",
		// These work for a release too.
		"run clustermesh upgrade --new-authority":     "",
		"run clustermesh connectivity test --image X": "",
	} {
		if got := Advice(text); got != want && (want != "" || got != text) {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}

func TestReword(t *testing.T) {
	for text, want := range map[string]string{
		"pass --mode chained to keep it":                       "set mode=chained to keep it",
		"such as --vxlan-port 4799":                            "such as vxlanPort=4799",
		"--route-by-address: cannot change":                    "routeByAddress: cannot change",
		"install with --route-by-address":                      "install with routeByAddress=true",
		"--check=false proceeds anyway":                        "setup.check=false proceeds anyway",
		"see --etcd-tolerations and --agent-pod-labels":        "see etcd.tolerations and agent.podLabels",
		"the --flow-file-* flags":                              "the flows.export.file.* flags",
		"pass --pod-cidr with the value of its --cluster-cidr": "set podCIDRs to the value of its --cluster-cidr",
	} {
		if got := Reword(text); got != want {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}

func TestHandlerFollowsAHandover(t *testing.T) {
	file := filepath.Join(t.TempDir(), "detected.yaml")
	t.Setenv(DetectedEnv, file)
	handler := Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", r.URL.Query().Get("type"))
		if err := json.NewEncoder(w).Encode("run clustermesh upgrade --aliases"); err != nil {
			t.Error(err)
		}
		if err := http.NewResponseController(w).Flush(); err != nil {
			t.Error(err)
		}
	}))
	want := func(contentType, text string) {
		t.Helper()
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/?type="+contentType, nil))
		if got := response.Body.String(); !strings.Contains(got, text) {
			t.Errorf("%s: got %s, want %q", contentType, got, text)
		}
	}
	want("application/json", "--aliases")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	want("application/json", `"set the Helm value aliases"`)
	want("application/x-ndjson", `"set the Helm value aliases"`)
	want("application/octet-stream", "--aliases")
}
