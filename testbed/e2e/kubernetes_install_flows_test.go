package e2e

import (
	"regexp"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The subtests share one installation. The last one uninstalls it.
func TestKubernetesInstallFeatures(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Bare: true})
	k.kubectl("create", "namespace", "causeway-system")
	k.system("east", "create", "secret", "generic", "token", "--from-literal", "headers=Authorization: Bearer hunter2")
	k.must("install", "--context", "east", "--etcd-members", "1", "--gateway", "--address-pool", "198.19.1.8/29",
		// The test-bed gives each node its own /var/lib/causeway.
		"--flow-file", "/var/lib/causeway/flows.json",
		"--flow-otlp", "127.0.0.1:4317", "--flow-otlp-headers-secret", "token", "--flow-otlp-ca-secret", "missing")
	ready := k.system("east", "get", "deployment", "causeway-controller", "-o", "jsonpath={.status.readyReplicas}")
	if ready != "2" {
		t.Errorf("install returned with %q ready controllers on one node, want 2", ready)
	}
	k.subtest("flow export", testInstalledFlowExport)
	k.subtest("gateway", testInstalledGateway)
}

// Installed agents export to the node's disk and read their Secrets. A missing
// Secret stops only its export.
func testInstalledFlowExport(t *testing.T, k *kube) {
	agent := func(command string) string {
		out, _ := k.clustermesh(command, "--context", "east", "--node", "node1")
		return out
	}
	// Readiness probes are traffic.
	if _, err := k.try(`{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {terminationGracePeriodSeconds: 1, containers: [
  {name: web, image: "e2e-test-images/agnhost:2.53", args: [netexec], readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}}]}}`, "apply", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	exported := regexp.MustCompile(`causeway_flow_export_records_total\{exporter="file"\} [1-9]`)
	k.eventually("the export", func() string {
		if !exported.MatchString(agent("metrics")) {
			return "no record is exported"
		}
		// The headers are read first.
		if status := agent("status"); !strings.Contains(status, "reading the CA") {
			return status
		}
		return ""
	})
	for line := range strings.Lines(k.must("upgrade", "--context", "east")) {
		if !strings.HasPrefix(line, "unchanged") && !strings.HasPrefix(line, "ready") && !strings.HasPrefix(line, "left") {
			t.Errorf("an upgrade without flags: %s", line)
		}
	}
	k.must("upgrade", "--context", "east", "--flow-otlp=")
	if volumes := k.kubectl("-n", "causeway-system", "get", "daemonset", "causeway-agent", "-o", "jsonpath={.spec.template.spec.volumes[*].name}"); strings.Contains(volumes, "otlp") || !strings.Contains(volumes, "flow-export") {
		t.Errorf("without OTLP, the volumes are %s", volumes)
	}
}
