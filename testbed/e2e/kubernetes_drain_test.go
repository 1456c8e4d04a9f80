package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// testClusterDrain orders the clusters of a ServiceImport and of a node port, and
// drains the first as a user with RBAC roles does.
func testClusterDrain(t *testing.T, k *kube) {
	clusters := []string{"east", "west"}
	k.must("connect", "--context", "east", "--to", "west")
	m := k.mesh("drained", 1, 0)
	for _, c := range clusters {
		m.in(c, "annotate", "service/shop", "service.cilium.io/global-")
		m.apply(c, `{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: shop, namespace: drained},
  spec: {exportedAnnotations: {causeway.io/failover: "west,east"}}}
---
{apiVersion: v1, kind: Service, metadata: {name: edge, namespace: drained, annotations: {service.cilium.io/global: "true",
  causeway.io/failover: "west,east", service.cilium.io/lb-algorithm: maglev}},
  spec: {type: NodePort, selector: {app: shop}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}}`)
	}
	east, err := clusterOf(mustState(t, k.bed), "east")
	if err != nil {
		t.Fatal(err)
	}
	servedBy := func(cluster string) {
		t.Helper()
		server := m.pods(cluster)[0]
		for _, c := range clusters {
			m.eventually("the ServiceImport in "+c, func() string {
				ip, err := m.try("", "--context", c, "-n", m.namespace, "get", "serviceimport", "shop", "-o", "jsonpath={.spec.ips[0]}")
				if err != nil || ip == "" {
					return fmt.Sprint("it has no IP: ", err)
				}
				if by := m.answersAt(c, "http://"+ip+"/hostname", 30); by[server] != 30 {
					return fmt.Sprintf("answered by %v, want only %s of %s", by, server, cluster)
				}
				return ""
			})
		}
		m.eventually("east's node port", func() string {
			url := fmt.Sprintf("http://%s:30080/hostname?[1-30]", east.Nodes[0].Address)
			if out, _ := run(t, k.bed, "west/kvstore", "curl", "-sS", "--max-time", "5", "-H", "Connection: close", url); strings.Count(out, server) != 30 {
				return fmt.Sprintf("answered by %s, want only %s of %s", out, server, cluster)
			}
			return ""
		})
	}
	servedBy("west")

	drain := []string{"drain", "--cluster", "west", "--context", "west"}
	if _, err := k.person("causeway-reader", "west").clustermesh(drain...); err == nil || !strings.Contains(err.Error(), "causeway-operator") {
		t.Errorf("draining as a reader: %v", err)
	}
	operator := k.person("causeway-operator", "west")
	t.Log(operator.must(drain...))
	servedBy("east")
	if out := k.must("service", "list", "-n", m.namespace, "--context", "east"); !strings.Contains(out, "west 0 of 1 (drained)") {
		t.Error("service list does not show the drain")
	}
	m.waitAnswers("west", m.pods("west")...) // shop itself is not global.
	t.Log(operator.must(append(drain, "--undo")...))
	servedBy("west")
}
