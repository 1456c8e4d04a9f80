package e2e

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
)

// A cluster that was installed with two nodes gets three members with its third node, and
// later upgrades keep them.
func TestKubernetesEtcdGrowsWithItsCluster(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)

	t.Run("CLI", func(t *testing.T) {
		b := newEtcdBed(t, 4, 2)
		b.must("install", "--context", "east")
		testEtcdGrows(b, func() { b.must("upgrade", "--context", "east") })

		b.must("upgrade", "--context", "east", "--etcd-members", "1")
		b.must("upgrade", "--context", "east")
		if spec := b.in("get", "configmap", "causeway-etcd", "-o", "jsonpath={.data}"); !strings.Contains(spec, `members\":1`) {
			t.Errorf("a chosen single member would grow: %s", spec)
		}
	})

	t.Run("Helm", func(t *testing.T) {
		b := newEtcdBed(t, 4, 2)
		b.helm.install(b.base)
		testEtcdGrows(b, func() { b.helm.upgrade(b.base) })
	})
}

func testEtcdGrows(b *etcdBed, upgrade func()) {
	b.awaitMembers("node1")
	b.mark()
	upgrade()

	b.addNode()
	b.kubectl("wait", "nodes", "--all", "--for=condition=Ready", inTime)
	for _, node := range []string{"node1", "node2", "node3"} { // etcd grows only onto nodes that have been ready for a while.
		b.kubectl("patch", "node", node, "--subresource=status", "-p",
			`{"status": {"conditions": [{"type": "Ready", "lastTransitionTime": "2020-01-01T00:00:00Z"}]}}`)
	}
	b.awaitMembers("node1", "node2", "node3")

	upgrade()
	if state := b.in("get", "configmap", "causeway-etcd-state", "-o", `jsonpath={.data.report\.json}`); !strings.Contains(state, `"want":3`) {
		b.Errorf("after an upgrade, the controller reports %s", state)
	}
	b.awaitMembers("node1", "node2", "node3")
	b.wantMark()
}
