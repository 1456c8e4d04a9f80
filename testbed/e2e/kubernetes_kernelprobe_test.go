package e2e

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Only the agent can reject a kernel, so install must report that, and the cluster
// must keep working.
func TestKubernetesFailedKernelProbe(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Bare: true, Network: testbed.NetworkChained})
	k.must("prepare-node", "--check")
	k.addImages(map[string]any{
		"image": "*without-btf*", "command": []string{"/clustermesh"},
		"files": map[string]string{"/clustermesh": k.bed.Internals().Binary(), "/sys/kernel/btf": t.TempDir()},
	})
	out, err := k.clustermesh("install", "--context", "east", "--mode", "chained", "--image", "example.com/without-btf:v1")
	_, reason, _ := strings.Cut(out, "an agent keeps failing")
	for _, want := range []string{"node1", "the kernel has no BTF", "--agent-node-selector"} {
		if err == nil || !strings.Contains(reason, want) {
			t.Fatalf("want a failure with %q, got:\n%s", want, out)
		}
	}
	t.Log(reason)
	k.kubectl("run", "later", "--image", "e2e-test-images/agnhost:2.53")
	k.kubectl("wait", "--for=condition=Ready", "pod/later", inTime)
	k.must("uninstall", "--context", "east", "--yes")
}
