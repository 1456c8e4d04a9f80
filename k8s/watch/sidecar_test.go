package watch

import "testing"

func TestSidecarDetection(t *testing.T) {
	const off = `metadata: {annotations: {causeway.io/sidecar: "false"}, labels: {istio.io/dataplane-mode: ambient}}`
	for manifest, want := range map[string]bool{
		"spec: {containers: [{name: app}]}":                                              false,
		"spec: {containers: [{name: app}, {name: istio-proxy, args: [proxy, sidecar]}]}": true,
		"spec: {containers: [{name: istio-proxy, args: [proxy, router]}]}":               false,
		"spec: {initContainers: [{name: linkerd-proxy}], containers: [{name: app}]}":     true,
		"metadata: {annotations: {ambient.istio.io/redirection: enabled}}":               true,
		`metadata: {annotations: {causeway.io/sidecar: "true"}}`:                         true,
		off + "\nspec: {containers: [{name: linkerd-proxy}]}":                            false,
	} {
		if got := hasSidecar(slimmedPod(t, manifest)); got != want {
			t.Errorf("%s: got %t", manifest, got)
		}
	}
}
