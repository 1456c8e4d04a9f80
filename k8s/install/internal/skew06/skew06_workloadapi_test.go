package skew06

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

func TestUpgradeNamesThePodsThatLoseTheWorkloadAPI(t *testing.T) {
	var cluster struct {
		Pods       []corev1.Pod
		ConfigMaps []corev1.ConfigMap
	}
	err := yaml.UnmarshalStrict([]byte(`
configMaps:
- {metadata: {namespace: shop, name: spiffe}, data: {helper.conf: 'agent_address = "tcp://10.0.0.1:7967"'}}
- {metadata: {namespace: shop, name: db}, data: {url: "tcp://db:5432"}}
pods:
- {metadata: {namespace: shop, name: file}, spec: {volumes: [{configMap: {name: spiffe}}]}}
- {metadata: {namespace: shop, name: env}, spec: {containers: [{envFrom: [{configMapRef: {name: spiffe}}]}]}}
- {metadata: {namespace: shop, name: other}, spec: {volumes: [{configMap: {name: db}}]}}
- {metadata: {namespace: blog, name: elsewhere}, spec: {volumes: [{configMap: {name: spiffe}}]}}
- metadata: {namespace: shop, name: asks}
  spec: {containers: [{env: [{name: SPIFFE_ENDPOINT_SOCKET, valueFrom: {configMapKeyRef: {name: spiffe}}}]}]}
`), &cluster)
	if err != nil {
		t.Fatal(err)
	}

	got := refusedSVIDClients(cluster.Pods, cluster.ConfigMaps, 7967)
	if want := []string{"pod shop/file ", "pod shop/env "}; !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("got %q, want %q", got, want)
	}
}
