package skew06

import (
	"strings"
	"testing"

	"causeway/k8s/install/options"
	"causeway/k8s/settings"
)

// finderWithDenial has a CiliumNetworkPolicy for the pod shop/cart, and some probes.
func finderWithDenial(t *testing.T, rules string) Finder {
	return finderOf(t, map[string]string{
		"ciliumnetworkpolicies": `[{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: deny, namespace: shop},
			spec: {endpointSelector: {matchLabels: {app: cart}}, ` + rules + `}}]`,
		"namespaces": "[{metadata: {name: shop}}]",
		"endpointslices": `[{metadata: {name: kubernetes, namespace: default, labels: {kubernetes.io/service-name: kubernetes}},
			endpoints: [{addresses: [172.29.1.11]}]}]`,
		"pods": `[
			{metadata: {name: agent, namespace: shop, labels: {app: cart}},
			 spec: {hostNetwork: true, containers: [{livenessProbe: {tcpSocket: {port: 9000}}}]}},
			{metadata: {name: other, namespace: shop}, spec: {containers: [{livenessProbe: {tcpSocket: {port: 9000}}}]}},
			{metadata: {name: cart, namespace: shop, labels: {app: cart}}, spec: {containers: [{
				ports: [{name: health, containerPort: 8081}], readinessProbe: {httpGet: {port: health}},
				startupProbe: {grpc: {port: 8082}}, lifecycle: {preStop: {httpGet: {port: 8083}}}}]},
			 status: {hostIP: 172.29.1.11}}]`,
	})
}

func wantOneLine(t *testing.T, what string, lines []string, err error, want string) {
	t.Helper()
	if err != nil || len(lines) != min(len(want), 1) || !strings.Contains(strings.Join(lines, ""), want) {
		t.Errorf("%s: got %q, %v; want %q", what, lines, err, want)
	}
}

func TestPolicyClosures(t *testing.T) {
	const west = "io.cilium.k8s.policy.cluster: west"
	for rules, want := range map[string]string{
		"ingress: [{fromEndpoints: [{}]}]":                                               "",
		"ingressDeny: [{fromEndpoints: [{}]}]":                                           "shop/deny will also deny the pods of other",
		"ingressDeny: [{fromEndpoints: [{matchLabels: {" + west + "}}]}]":                "",
		"ingressDeny: [{fromEndpoints: [{matchLabels: {job-name: a, " + west + "}}]}]":   "do not publish",
		"egressDeny: [{toEntities: [cluster]}]":                                          "pods of other",
		"egressDeny: [{toEntities: [kube-apiserver, world]}]":                            "",
		"egressDeny: [{toServices: [{k8sService: {serviceName: db, namespace: bank}}]}]": "pods of other",
		"egressDeny: [{toNodes: [{}]}]":                                                  "nodes of other",
		"ingressDeny: [{fromEntities: [host]}]":                                          "own node",
		"ingressDeny: [{fromEntities: [hots]}]":                                          "",
	} {
		lines, err := finderWithDenial(t, rules).policyClosures(t.Context())
		wantOneLine(t, rules, lines, err, want)
	}
}

func TestHostFirewallClosure(t *testing.T) {
	const rules = "ingress: [{fromEntities: [cluster]}, {fromCIDR: [192.0.2.0/24]}]"
	for body, want := range map[string]string{
		"spec: {nodeSelector: {}, " + rules + "}":                                       "Policy lock is a host firewall",
		"specs: [{nodeSelector: {}, " + rules + "}, {nodeSelector: {}, " + rules + "}]": "Policy lock is a host firewall",
		"spec: {endpointSelector: {}, " + rules + "}":                                   "",
	} {
		cluster := finderOf(t, map[string]string{
			"ciliumclusterwidenetworkpolicies": `[{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy,
				metadata: {name: lock}, ` + body + `}]`,
		})
		lines, err := cluster.policyClosures(t.Context())
		wantOneLine(t, body, lines, err, want)
	}
}

func TestDeniedProbes(t *testing.T) {
	for rule, want := range map[string]string{
		"fromEntities: [cluster]":               "of the pod shop/cart",
		"fromEntities: [world, remote-node]":    "",
		"fromEntities: [kube-apiserver]":        "of the pod shop/cart",
		"fromEntitys: [host]":                   "",
		"toPorts: [{ports: [{port: '9000'}]}]":  "",
		"toPorts: [{ports: [{port: '8081'}]}]":  "port 8081",
		"toPorts: [{ports: [{port: health}]}]":  "port 8081",
		"toPorts: [{ports: [{port: '8082'}]}]":  "port 8082",
		"toPorts: [{ports: [{port: '8083'}]}]":  "port 8083",
		"toPorts: [{ports: [{protocol: UDP}]}]": "",
	} {
		cluster := finderWithDenial(t, "ingressDeny: [{"+rule+"}]")
		lines, err := cluster.deniedProbes(t.Context(), options.Options{})
		wantOneLine(t, rule, lines, err, want)

		lines, err = cluster.deniedProbes(t.Context(), options.Options{Policy: settings.Policy{Audit: true}})
		wantOneLine(t, rule+" in audit mode", lines, err, "")
	}
}
