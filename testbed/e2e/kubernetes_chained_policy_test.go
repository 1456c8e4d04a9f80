package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/plan"
)

// The bridge plugin enforces no policy, and kube-proxy balances ordinary Services.
func TestKubernetesChainedPolicies(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.Tools(t, "nft")
	parallel(t)
	b := newPolicyBed(t, testbed.Options{Kubernetes: true, NetworkOf: map[string]testbed.Network{"east": testbed.NetworkChained}, Ephemeral: true})
	m := (&kube{T: t, bed: b.bed}).mesh("chained", 1, 0)
	m.apply("east", chainedOrdinary)
	m.apply("east", chainedServers)
	m.in("east", "wait", "--for=condition=Ready", "pod", "--all", inTime)
	url := func(cluster, pod string) string {
		return "http://" + m.in(cluster, "get", "pod", pod, "-o", "jsonpath={.status.podIP}") + ":8080/"
	}
	enforce := func(rules string) {
		t.Log(rules)
		m.enforce("east", written("CiliumNetworkPolicy", "all", "endpointSelector: {}, "+rules))
	}
	world := "http://" + plan.WorldHosts[0].String() + "/"
	servers := []string{url("east", "big-node1"), url("east", "big-node2"), "http://own/"}
	allGet := func(path, status string) {
		t.Helper()
		for _, server := range servers {
			m.gets("east", server+path, status)
		}
	}
	const (
		dns  = `{toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system}}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]}`
		http = `{toPorts: [{ports: [{port: "8080"}], rules: {http: [{path: /hostname}]}}]}`
	)

	m.gets("east", world, "200")
	enforce("egress: [{toEntities: [all]}], egressDeny: [{toEntities: [world]}]")
	m.gets("east", world, "000")
	allGet("", "200")

	enforce("egress: [" + dns + ", {toEntities: [kube-apiserver]}, {toFQDNs: [{matchName: " + plan.WorldWeb + "}]}]")
	m.gets("east", world, "000")
	m.gets("east", "http://"+plan.WorldWeb+"/", "200")
	m.gets("east", "https://kubernetes.default/livez", "200")
	allGet("", "000")

	enforce("egress: [" + dns + ", {toServices: [{k8sService: {serviceName: shop, namespace: chained}}]}]")
	m.gets("east", "http://own/", "200")
	m.gets("east", url("west", m.pods("west")[0]), "200")
	m.gets("east", servers[0], "000")

	enforce("ingress: [{}]")
	allGet("", "000")
	ingress := "ingress: [" + http + "]"
	egress := "egress: [" + dns + ", " + http + "]"
	for _, rules := range []string{ingress, egress, ingress + ", " + egress} {
		enforce(rules)
		allGet("hostname", "200")
		allGet("", "403")
	}

	node1 := b.node("east", 0)
	node2 := b.node("east", 1)
	outsider := b.outsider("west") // East's runs its API server.
	m.enforce("east", written("CiliumClusterwideNetworkPolicy", "firewall", `nodeSelector: {}, ingress: [{fromEntities: [remote-node, kube-apiserver]},
		{fromEntities: [world], toPorts: [{ports: [{port: "7002"}, {port: "10250"}]}]}]`))
	b.want(attempt{outsider, node1, "7001", false}, attempt{outsider, node1, "7002", true}, attempt{node2, node1, "7001", true})
	allGet("hostname", "200")
	m.in("east", "delete", "ccnp/firewall")

	// An ExternalIP belongs to its node. The world's web server stands in for it.
	enforce("egress: [{toEntities: [world]}]")
	m.gets("east", world, "200")
	m.apply("east", nodeAt("external", plan.WorldHosts[0]))
	m.gets("east", world, "000")
	enforce("egress: [{toEntities: [remote-node]}]")
	m.gets("east", world, "200")

	m.enforce("east", about("shop", closedBothWays))
	if said, _ := b.typed("", "status"); strings.Count(said, "enforced between clusters") != 1 {
		t.Errorf("status must qualify the NetworkPolicy, and only that:\n%s", said)
	}
}

func nodeAt(name string, external netip.Addr) string {
	return "{apiVersion: v1, kind: Node, metadata: {name: " + name + "}, status: {addresses: [{type: ExternalIP, address: " + external.String() + "}]}}"
}
