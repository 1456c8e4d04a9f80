package e2e

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install"
	"causeway/observe/api"
	"causeway/testbed"
)

// othersStatus is what a cloud's controller has written to a Service.
const othersStatus = `{"status": {"loadBalancer": {"ingress": [{"hostname": "lb.example.com"}]}, "conditions": [
  {"type": "example.com/Provisioned", "status": "True", "reason": "Done", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}}`

// awaitState runs the manual's kubectl wait on a Service of east, and then wants a message.
func (m *kubeMesh) awaitState(service, condition, message string) {
	m.Helper()
	m.in("east", "wait", service, "--for=condition=causeway.io/"+condition, inTime)
	m.eventually(message, func() string {
		got := m.in("east", "get", service, "-o", `jsonpath={..conditions[?(@.type=="causeway.io/Degraded")].message}`)
		if got != message {
			return "the message is " + got
		}
		return ""
	})
	m.Logf("kubectl wait --for=condition=causeway.io/%s: %s", condition, message)
}

// othersOnly describes a status that has more or less than othersStatus.
func (m *kubeMesh) othersOnly() string {
	got := m.in("east", "get", "service/shop", "-o", "jsonpath={.status.conditions[*].type} {.status.loadBalancer.ingress[*].hostname}")
	if got != "example.com/Provisioned lb.example.com" {
		return "the status has " + got
	}
	return ""
}

// TestKubernetesServiceConditions follows a global Service's conditions from a default
// installation to its end, and reads what the installers print on the way.
func TestKubernetesServiceConditions(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Helm(t, 4)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east", "west"}, Nodes: 2, Bare: true, Network: testbed.NetworkAzure})
	helm := k.helm(4, "east")
	helmInstall := helm.apply("install", "{clusterName: east, mode: chained, etcd: {members: 1, nodes: [node1]}}")
	k.inBoth(func(cluster string) (string, error) {
		if cluster == "east" {
			return helm.try(helmInstall...)
		}

		out, err := k.clustermesh("install", "--context", cluster, "--mode", "chained", "--etcd-nodes", "node1")
		if err == nil && (!regexp.MustCompile(`(?m)^created +\d\d objects$`).MatchString(out) || strings.Contains(out, "ClusterRole")) {
			t.Errorf("install does not print stages:\n%s", out)
		}
		return out, err
	})
	k.must("connect", "--context", "east", "--to", "west")

	const shop = "service/shop"
	m := k.mesh("states", 1, 0)
	m.in("east", "patch", shop, "-p", `{"spec": {"type": "LoadBalancer"}}`)
	m.in("east", "patch", shop, "--subresource=status", "-p", othersStatus)
	m.awaitState(shop, "Available", "Served by east, west")
	version := func() string { return m.in("east", "get", shop, "-o", "jsonpath={.metadata.resourceVersion}") }
	before := version()

	t.Log("a ServiceImport, and new leaders, which write nothing to the other Service")
	m.in("west", "expose", "deployment/shop", "--name=exported", "--port=80", "--target-port=8080")
	m.apply("west", "{apiVersion: multicluster.x-k8s.io/v1alpha1, kind: ServiceExport, metadata: {name: exported, namespace: states}}")
	k.kubectl("--context", "east", "-n", install.DefaultNamespace, "delete", "pods", "-l", "app.kubernetes.io/component in (agent,controller)")
	const derived = "--selector=multicluster.kubernetes.io/service-name=exported"
	m.eventually("the derived Service", func() string {
		got := m.in("east", "get", "services", derived, "-o", `jsonpath={..conditions[?(@.type=="causeway.io/Available")].message}`)
		if got != "Served by west" {
			return "the message is " + got
		}
		return ""
	})
	if after := version(); after != before {
		t.Errorf("the Service was written without a change:\n%s", m.in("east", "get", shop, "-o", "yaml"))
	}

	t.Log("a failover, an outage and their repair")
	m.in("west", "scale", "deployment/shop", "--replicas=0")
	m.awaitState(shop, "Degraded", "Served by east; west has no ready backend")
	t.Log(m.in("east", "get", shop, "-o", "jsonpath={.metadata.generation} {.status}"))
	m.in("east", "scale", "deployment/shop", "--replicas=0")
	m.awaitState(shop, "Available=False", "No cluster serves it; east has no ready backend; west has no ready backend")
	for _, cluster := range []string{"east", "west"} {
		m.in(cluster, "scale", "deployment/shop", "--replicas=1")
	}
	m.awaitState(shop, "Degraded=False", "Served by east, west")

	m.failOverByResults()

	t.Log("the Service is no longer global, and then again")
	m.in("east", "annotate", shop, "service.cilium.io/global-")
	m.eventually("the conditions are gone", m.othersOnly)
	m.in("east", "annotate", shop, "service.cilium.io/global=true")
	m.awaitState(shop, "Available", "Served by east, west")

	t.Log("without etcd, nobody knows")
	k.kubectl("--context", "east", "cordon", "node1")
	k.kubectl("--context", "east", "-n", install.DefaultNamespace, "delete", "pod", "causeway-etcd-0")
	m.awaitState(shop, "Available=Unknown", "Causeway's etcd is unavailable")
	k.kubectl("--context", "east", "uncordon", "node1")
	m.awaitState(shop, "Available", "Served by east, west")

	_, said, err := helm.run("uninstall", helm.release, "--wait", inTime)
	t.Logf("helm uninstall:\n%s", said)
	if err != nil || !strings.Contains(said, "peers are still connected: west") || strings.Contains(said, `\n`) {
		t.Errorf("helm uninstall does not warn of west in a readable line: %v", err)
	}
	if problem := m.othersOnly(); problem != "" {
		t.Errorf("after the uninstall, %s", problem)
	}
}

// failOverByResults has west's ready pods fail, with the only client on a node that does not lead.
func (m *kubeMesh) failOverByResults() {
	for cluster, port := range map[string]int{"east": 8080, "west": 9} {
		m.apply(cluster, fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: failing, namespace: %s, annotations: {
    service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled, causeway.io/failover: "west,east"}},
  spec: {selector: {app: shop}, ports: [{port: 80, targetPort: %d}]}}`, m.namespace, port))
	}
	m.awaitState("service/failing", "Degraded=False", "Served by west")

	var status api.Status
	out, _ := m.clustermesh("status", "--context", "east", "--node", "node1", "-o", "json")
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&status); err != nil || status.Exporter == nil {
		m.Fatalf("%v:\n%s", err, out)
	}
	m.kubectl("--context", "east", "cordon", status.Exporter.Leader)
	stop := m.send("east", "http://failing/hostname", 10)
	m.kubectl("--context", "east", "uncordon", status.Exporter.Leader)
	defer stop()

	m.awaitState("service/failing", "Degraded", "Served by east; its backends in west are failing")
	m.in("west", "patch", "service/failing", "-p", `{"spec": {"ports": [{"port": 80, "targetPort": 8080}]}}`)
	m.awaitState("service/failing", "Degraded=False", "Served by west")
}
