package skew06

import (
	"testing"

	"causeway/k8s/install/options"
)

func TestPortClosures(t *testing.T) {
	const cart, db = "endpointSelector: {matchLabels: {app: cart}}, ", "endpointSelector: {matchLabels: {app: db}}, "
	for spec, want := range map[string]string{
		cart + "ingress: [{fromEndpoints: [{}]}]":                                           "",
		cart + "ingressDeny: [{fromEndpoints: [{}]}]":                                       "shop/deny will also apply at host port 80",
		cart + "ingressDeny: [{fromEntities: [remote-node]}]":                               "the pod shop/cart",
		cart + "ingressDeny: [{fromEntities: [world]}]":                                     "",
		cart + "ingressDeny: [{fromEndpoints: [{}], toPorts: [{ports: [{port: '9000'}]}]}]": "node port 30001",
		cart + "ingressDeny: [{fromEndpoints: [{}], toPorts: [{ports: [{port: '9001'}]}]}]": "",
		db + "ingressDeny: [{fromEndpoints: [{}]}]":                                         "",
		db + "egressDeny: [{toEndpoints: [{matchLabels: {app: cart}}]}]":                    "the pod shop/cart",
		cart + "egressDeny: [{toEndpoints: [{matchLabels: {app: db}}]}]":                    "",
	} {
		cluster := finderOf(t, map[string]string{
			"ciliumnetworkpolicies": `[{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy,
				metadata: {name: deny, namespace: shop}, spec: {` + spec + `}}]`,
			"namespaces": "[{metadata: {name: shop}}]", "endpointslices": "[]",
			"services": `[
				{metadata: {name: db, namespace: shop}, spec: {selector: {app: db}, ports: [{port: 5432}]}},
				{metadata: {name: cart, namespace: shop},
				 spec: {selector: {app: cart}, ports: [{port: 90, targetPort: admin, nodePort: 30001}]}}]`,
			"pods": `[
				{metadata: {name: db, namespace: shop, labels: {app: db}}},
				{metadata: {name: cart, namespace: shop, labels: {app: cart}},
				 spec: {containers: [{ports: [{containerPort: 8080, hostPort: 80}, {name: admin, containerPort: 9000}]}]}}]`,
		})

		lines, err := cluster.portClosures(t.Context(), options.Options{ClusterName: "east"})
		wantOneLine(t, spec, lines, err, want)
	}
}
