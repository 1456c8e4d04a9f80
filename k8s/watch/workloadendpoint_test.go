package watch

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

func TestWhichPodsNameTheWorkloadAPI(t *testing.T) {
	for spec, want := range map[string]bool{
		`containers: [{env: [{name: SPIFFE_ENDPOINT_SOCKET, value: "tcp://$(HOST_IP):7967"}]}]`:         true,
		`containers: [{env: [{name: SPIFFE_ENDPOINT_SOCKET, value: "tcp://$(HOST_IP):$(PORT)"}]}]`:      true,
		`containers: [{env: [{name: SPIFFE_ENDPOINT_SOCKET, valueFrom: {configMapKeyRef: {key: a}}}]}]`: true,
		`containers: [{}, {env: [{name: AGENT, value: "tcp://[fd00::1]:7967"}]}]`:                       true,
		`containers: [{args: ["--spiffe=tcp://[$(HOST_IP)]:7967"]}]`:                                    true,
		`initContainers: [{command: [sh, -c, "fetch -addr tcp://${HOST_IP}:7967 && run"]}]`:             true,

		`containers: [{}]`: false,
		`containers: [{env: [{name: SPIFFE_ENDPOINT_SOCKET, value: "unix:///spiffe/$(NAME).sock"}]}]`: false,
		`containers: [{env: [{name: OTHER, valueFrom: {secretKeyRef: {key: a}}}]}]`:                   false,
		`containers: [{envFrom: [{configMapRef: {name: settings}}]}]`:                                 false,
		`containers: [{args: ["tcp://db:5432", "tcp://db:79670", "--deny=10.0.0.1:7967"]}]`:           false,
		`containers: [{args: ["--listen=tcp://0.0.0.0:0"]}]`:                                          false,
		`ephemeralContainers: [{args: ["tcp://10.0.0.1:7967"]}]`:                                      false,
	} {
		var pod corev1.Pod
		if err := yaml.UnmarshalStrict([]byte(spec), &pod.Spec); err != nil {
			t.Fatal(err)
		}

		// A watch may strip a pod twice.
		for stripped := range 3 {
			if got := NamesWorkloadAPI(&pod, 7967); got != want {
				t.Errorf("%s, stripped %d times: got %v", spec, stripped, got)
			}
			slimPod(&pod)
		}
	}
}
