package watch

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cilium/statedb"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s/internal/apitest"
	"causeway/lb"
)

const envoyServices = `
{apiVersion: v1, kind: Service, metadata: {namespace: envoy, name: shop}, spec: {ports: [{name: a, port: 80}, {name: b, port: 81}]}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: envoy, name: edge}, spec: {ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: envoy, name: cilium-ingress}, spec: {ports: [{port: 80}]}}
---
apiVersion: v1
kind: Service
metadata: {namespace: envoy, name: global, annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}}
spec: {ports: [{port: 80}]}
`

// envoyCRD takes a resource, its kind and its scope.
const envoyCRD = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: %[1]s.cilium.io}
spec:
  group: cilium.io
  names: {plural: %[1]s, kind: %[2]s}
  scope: %[3]s
  versions: [{name: v2, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
`

const envoyConfigs = `
apiVersion: cilium.io/v2
kind: CiliumEnvoyConfig
metadata: {namespace: envoy, name: cilium-envoy-lb-global}
spec: {services: [{name: global}], resources: []}
---
apiVersion: cilium.io/v2
kind: CiliumEnvoyConfig
metadata: {namespace: default, name: foreign}
spec: {services: [{namespace: envoy, name: cilium-ingress}], resources: []}
---
apiVersion: cilium.io/v2
kind: CiliumEnvoyConfig
metadata: {namespace: envoy, name: login}
spec: {services: [{name: shop, ports: [81]}], resources: []}
---
apiVersion: cilium.io/v2
kind: CiliumClusterwideEnvoyConfig
metadata: {name: login}
spec: {nodeSelector: {matchLabels: {role: edge}}, services: [{namespace: envoy, name: edge}], resources: []}
`

func testCiliumEnvoy(t *testing.T, shared *harness) {
	api := shared.api
	namespace := shared.namespace("envoy")
	start := func() *harness {
		h := newHarness(t, api, api.Kubeconfig(t, apitest.AdminToken))
		h.cfg.Cilium = true
		h.cfg.Node = "envoy"
		return h.run().waitSynced()
	}
	missing := func(h *harness, read statedb.ReadTxn, want map[string][]uint16) string {
		for _, name := range []string{"shop", "edge", "cilium-ingress", "global"} {
			row := h.service(read, lb.Name{Namespace: namespace, Name: name})
			if row == nil || !slices.Equal(row.EnvoyPorts, want[name]) {
				return fmt.Sprintf("%s has the row %+v, want Envoy at %v", name, row, want[name])
			}
		}
		return ""
	}
	await := func(h *harness, want map[string][]uint16) {
		t.Helper()
		h.wait(func(read statedb.ReadTxn) string { return missing(h, read, want) })
	}
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	// By default, Cilium does not even create the CRDs.
	api.CreateAll(t, envoyServices+"---\n{apiVersion: v1, kind: Node, metadata: {name: envoy}}")
	h := start()
	await(h, nil)

	api.CreateAll(t, fmt.Sprintf(envoyCRD, "ciliumenvoyconfigs", "CiliumEnvoyConfig", "Namespaced"))
	api.CreateAll(t, fmt.Sprintf(envoyCRD, "ciliumclusterwideenvoyconfigs", "CiliumClusterwideEnvoyConfig", "Cluster"))
	api.CreateAll(t, envoyConfigs)
	await(h, map[string][]uint16{"shop": {81}})

	label := []byte(`{"metadata": {"labels": {"role": "edge"}}}`)
	must(api.Client.CoreV1().Nodes().Patch(t.Context(), "envoy", types.MergePatchType, label, metav1.PatchOptions{}))
	both := map[string][]uint16{"shop": {81}, "edge": {80}}
	await(h, both)

	restarted := start()
	if problem := missing(restarted, restarted.tables.DB.ReadTxn(), both); problem != "" {
		t.Errorf("right after a restart, %s", problem)
	}

	const login = "/apis/cilium.io/v2/namespaces/envoy/ciliumenvoyconfigs/login"
	must(api.Client.CoreV1().RESTClient().Delete().AbsPath(login).DoRaw(t.Context()))
	await(h, map[string][]uint16{"edge": {80}})
}
