package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The subtests share two installed clusters. Each finds them unconnected.
func TestKubernetesInstalledPair(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := bareBed(t, 1, testbed.NetworkCNI)
	k.inBoth(func(cluster string) (string, error) {
		return k.clustermesh("install", "--etcd-members", "1", "--context", cluster)
	})
	k.subtest("rebuilt peer", testRebuiltPeer) // first, because it searches the controller's log
	k.subtest("scoped peering", testScopedPeering)
	k.subtest("cluster drain", testClusterDrain)
}

// deletePeerings disconnects east and west.
func (k *kube) deletePeerings() {
	k.Helper()
	k.inBoth(func(cluster string) (string, error) {
		return k.try("", "--context", cluster, "delete", "peerings", "--all")
	})
	for cluster, peer := range map[string]string{"east": "west", "west": "east"} {
		k.eventually(cluster+" forgets its peer", func() string {
			if out, err := k.clustermesh("peers", "--context", cluster); err != nil || strings.Contains(out, peer) {
				return fmt.Sprint(out, err)
			}
			return ""
		})
	}
}

// A Peering is recreated at once, loses its controller, and admits its rebuilt peer
// after one edit.
func testRebuiltPeer(t *testing.T, k *kube) {
	defer k.deletePeerings()
	dir := t.TempDir()
	peerOf := map[string]string{"east": "west", "west": "east"}
	file := func(name string) string { return filepath.Join(dir, name, "peering-"+peerOf[name]+".yaml") }
	field := func(name, path string) string {
		return k.kubectl("--context", name, "get", "peering", peerOf[name], "-o", "jsonpath={"+path+"}")
	}
	await := func(name, status, reason, text string) {
		t.Helper()
		k.eventually(name+"'s Peering is "+reason, func() string {
			ready := field(name, `.status.conditions[?(@.type=="Ready")]`)
			for _, want := range []string{`"status":"` + status, `"reason":"` + reason, text} {
				if !strings.Contains(ready, want) {
					return ready
				}
			}
			return ""
		})
		t.Logf("%s:\n%s", name, k.kubectl("--context", name, "get", "peerings", "-o", "wide"))
	}
	apply := func(name string) { k.kubectl("--context", name, "apply", "-f", file(name)) }
	k.must("connect", "--context", "east", "--to", "west", "--dry-run", "--output-dir", dir)
	apply("east")
	apply("west")
	await("east", "True", "Connected", "")

	k.kubectl("--context", "east", "replace", "--force", "-f", file("east"))
	k.eventually("east has reconnected", func() string {
		log := k.kubectl("--context", "east", "-n", "causeway-system", "logs", "--tail=-1",
			"-l", "app.kubernetes.io/component=controller")
		if !strings.Contains(log, "Disconnected") {
			return log
		}
		return ""
	})
	await("east", "True", "Connected", "")
	await("west", "True", "Connected", "")
	oldCA := field("east", ".status.peerCA")

	k.kubectl("--context", "west", "-n", "causeway-system", "scale", "deployment/causeway-controller", "--replicas=0")
	await("west", "Unknown", "NotChecked", "")
	await("east", "True", "Connected", "its controller does not respond")

	k.must("uninstall", "--purge", "--yes", "--context", "west")
	k.must("install", "--etcd-members", "1", "--context", "west")
	apply("west")
	advice := "set spec.replaceCA: " + oldCA
	await("east", "False", "PeerCAChanged", advice)
	await("west", "False", "CARejected", advice)
	k.kubectl("--context", "east", "patch", "peering", "west", "--type=merge",
		"-p", fmt.Sprintf(`{"spec": {"replaceCA": %q}}`, oldCA))
	await("east", "True", "Connected", "")
	await("west", "True", "Connected", "")
	if field("east", ".status.peerCA") == oldCA {
		t.Error("east still shows the old CA")
	}
	m := k.mesh("rebuilt", 1, podDrain)
	all := slices.Concat(m.pods("east"), m.pods("west"))
	for name := range peerOf {
		m.waitAnswers(name, all...)
		k.auditedPermissions(name) // Nothing was denied.
	}
}
