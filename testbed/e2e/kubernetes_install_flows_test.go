package e2e

import (
	"regexp"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Installed agents export to the node's disk and read their Secrets. A missing
// Secret stops only its export.
func TestKubernetesInstallFlowExport(t *testing.T) {
	testenv.Release(t, testenv.Install)
	k := ownKubernetes(t, testbed.Options{Dir: bareKubernetesDir, Clusters: []string{"east"}, Nodes: 1, Bare: true})
	agent := func(command string) string {
		out, _ := k.clustermesh(command, "--context", "east", "--node", "node1")
		return out
	}
	k.kubectl("create", "namespace", "causeway-system")
	k.kubectl("-n", "causeway-system", "create", "secret", "generic", "token", "--from-literal", "headers=Authorization: Bearer hunter2")
	// The test-bed gives each node its own /var/lib/causeway.
	k.must("install", "--context", "east", "--etcd-members", "1", "--flow-file", "/var/lib/causeway/flows.json",
		"--flow-otlp", "127.0.0.1:4317", "--flow-otlp-headers-secret", "token", "--flow-otlp-ca-secret", "missing")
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
