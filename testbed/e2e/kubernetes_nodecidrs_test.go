package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// clusterPoolValues are Cilium's. The IPv4 pool has room for two nodes.
const clusterPoolValues = `
cluster: {name: east, id: 7}
aksbyocni: {enabled: true}
kubeProxyReplacement: true
k8sServiceHost: %s
k8sServicePort: 6443
encryption: {enabled: true, type: wireguard}
ipv6: {enabled: true}
ipam:
  mode: cluster-pool
  operator:
    clusterPoolIPv4PodCIDRList: [10.77.0.0/24]
    clusterPoolIPv4MaskSize: 25
`

// Kubernetes allocates no node CIDRs. Helm installs east from translated values,
// and the CLI installs west.
func TestKubernetesWithoutNodeCIDRs(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Helm(t, 3)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 1, Bare: true, Network: testbed.NetworkNone,
	})
	b := &etcdBed{kube: k, helm: k.helm(3, "east")}
	t.Cleanup(func() {
		if t.Failed() {
			b.dump()
		}
	})
	await := func(want string, get ...string) {
		t.Helper()
		k.within(etcdWait, want, func() string {
			if got := k.kubectl(append([]string{"get"}, get...)...); !strings.Contains(got, want) {
				return "kubectl prints " + got
			}
			return ""
		})
	}
	awaitCIDRs := func(node, want string) { await(want, "node", node, "-o", "jsonpath={.spec.podCIDRs[*]}") }

	dir := t.TempDir()
	cilium := filepath.Join(t.TempDir(), "cilium.yaml")
	api := k.kubectl("get", "endpointslices", "kubernetes", "-o", "jsonpath={.endpoints[0].addresses[0]}")
	if err := os.WriteFile(cilium, fmt.Appendf(nil, clusterPoolValues, api), 0o600); err != nil {
		t.Fatal(err)
	}
	k.must("migrate", "check", "-f", cilium, "--plan", "replace", "--strict", "--output-dir", dir)
	written, err := os.ReadFile(filepath.Join(dir, "values-replace.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	values := string(written)
	t.Log(values)
	b.helm.install(values)
	awaitCIDRs("node1", "10.77.0.0/25 fd00::/120")

	west := []string{"install", "--context", "west", "--pod-cidr", "10.78.0.0/16,fd00:78::/48"}
	if _, err := k.clustermesh(west...); !strings.Contains(fmt.Sprint(err), "--allocate-node-cidrs") {
		t.Errorf("an installation without an allocator: %v", err)
	}
	k.must(append(west, "--allocate-node-cidrs")...)
	b.awaitAgents()
	k.must("connect", "--context", "east", "--to", "west")
	backup := b.backupFile()

	t.Log("the third node finds the pool exhausted")
	b.addNode()
	awaitCIDRs("node2", "10.77.0.128/25 fd00::100/120")
	b.awaitAgents()
	b.addNode()
	b.awaitStatus("node1", "node node3 has no pod CIDR")
	await("no free /25", "events", "-n", "default", "--field-selector", "involvedObject.name=node3,reason=CIDRNotAvailable")

	t.Log("it replaces the first node, which had etcd's only disk and both controllers")
	b.removeNode("node1")
	await("MembersLost", "events", "-n", b.helm.namespace)
	awaitCIDRs("node3", "10.77.0.0/25")
	b.awaitAgents()
	k.must("kvstore", "restore", backup, "--context", "east")

	t.Log("the fourth node uses an added pool")
	b.helm.upgrade(values, "--set", "podCIDRs={10.77.0.0/24,fd00::/104,10.79.0.0/16}")
	b.addNode()
	awaitCIDRs("node4", "10.79.0.0/25")
	b.awaitAgents()
	for _, cluster := range []string{"east", "west"} {
		k.must("status", "--context", cluster, "--wait", "5m")
	}
	// Nothing was denied. Later, Events fail in the terminating test namespace.
	k.auditedPermissions("east")
	t.Log(k.must("connectivity", "test", "--context", "east", "--context", "west",
		"--check-timeout", "3m", "--timeout", "15m"))
}
