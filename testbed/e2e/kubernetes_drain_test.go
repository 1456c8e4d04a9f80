package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"causeway/internal/testenv"
	"causeway/testbed"
)

// TestKubernetesClusterDrain orders the clusters of a ServiceImport, and drains the
// first. It is not parallel, because the drain affects every Service of the bed.
func TestKubernetesClusterDrain(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	m := newKubeMesh(t, "drained", 1, 0)
	clusters := []string{"east", "west"}
	for _, c := range clusters {
		m.in(c, "annotate", "service/shop", "service.cilium.io/global-")
		m.apply(c, `{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: shop, namespace: drained},
  spec: {exportedAnnotations: {causeway.io/failover: "west,east"}}}`)
	}
	servedBy := func(cluster string) {
		t.Helper()
		server := m.pods(cluster)[0]
		for _, c := range clusters {
			m.eventually("the ServiceImport in "+c, func() string {
				if by := m.answersAt(c, "http://shop.drained.svc.clusterset.local/hostname", 30); by[server] != 30 {
					return fmt.Sprintf("answered by %v, want only %s of %s", by, server, cluster)
				}
				return ""
			})
		}
	}
	drain := func(args ...string) {
		var out strings.Builder
		argv := append([]string{"clustermesh", "drain", "--cluster", "west"}, args...)
		code, err := m.bed.Exec(context.Background(), testbed.Target{Cluster: "west", Node: "node1"}, argv, testbed.Stdio{Out: &out, Err: &out})
		if t.Log(out.String()); err != nil || code != 0 {
			t.Fatalf("%v: exit code %d, %v", argv, code, err)
		}
	}
	servedBy("west")
	t.Cleanup(func() { drain("--undo") })
	drain()
	servedBy("east")
	drain("--undo")
	servedBy("west")
}
