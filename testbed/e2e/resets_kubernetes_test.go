package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/testbed"
)

// resetServices exist in both clusters, and have one backend in west.
const resetServices = `{apiVersion: v1, kind: Namespace, metadata: {name: resets}}
---
{apiVersion: v1, kind: Service, metadata: {name: db, namespace: resets, annotations: {service.cilium.io/global: "true", causeway.io/dead-backend-timeout: 3s}},
 spec: {type: LoadBalancer, loadBalancerClass: example.com/test, externalIPs: [203.0.113.81], selector: {app: db}, ports: [{port: 80, targetPort: 8080, nodePort: 31881}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: headless, namespace: resets, annotations: {service.cilium.io/global: "true", causeway.io/dead-backend-timeout: 3s}},
 spec: {clusterIP: None, selector: {app: db}, ports: [{port: 8080}]}}
`

const resetBackend = `{apiVersion: v1, kind: Pod, metadata: {name: db, namespace: resets, labels: {app: db}}, spec: {nodeName: node2, terminationGracePeriodSeconds: 0,
 containers: [{name: db, image: agnhost, command: [%q, testbed, serve, --name, db], readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, timeoutSeconds: 10}}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: exported, namespace: resets}, spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: exported, namespace: resets}, spec: {exportedAnnotations: {causeway.io/dead-backend-timeout: 15s}}}
`

// The paths that exist only on Kubernetes. The test partitions the shared
// test-bed, so it is not parallel.
func TestKubernetesOpenConnections(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	testenv.Measures(t)
	k := kubernetesBed(t)
	m := &mesh{T: t, bed: k.bed}
	k.apply("east", resetServices)
	k.apply("west", resetServices)
	k.apply("west", fmt.Sprintf(resetBackend, filepath.Join(k.bed.BinDir(), "clustermesh")))
	k.kubectl("--context", "west", "-n", "resets", "wait", "--for=condition=Ready", "pod/db", inTime)
	k.kubectl("--context", "east", "-n", "resets", "patch", "service/db", "--subresource=status", "--type=merge", "-p", `{"status":{"loadBalancer":{"ingress":[{"ip":"203.0.113.82"}]}}}`)
	addressOf := func(cluster, object, path string, port uint16) (at netip.AddrPort) {
		k.eventually("the address of "+object, func() string {
			out, _ := k.try("", "--context", cluster, "-n", "resets", "get", object, "-o", "jsonpath={"+path+"}")
			a, err := netip.ParseAddr(out)
			at = netip.AddrPortFrom(a, port)
			if err != nil {
				return err.Error()
			}
			return ""
		})
		return at
	}
	node := mustState(t, k.bed).Clusters[0].Nodes[0].Address
	const outside = "east/kvstore"
	m.command(outside, "ip", "route", "add", "203.0.113.80/30", "via", node.String())
	t.Cleanup(func() {
		ctx := context.Background()
		if _, err := k.bed.Exec(ctx, testbed.Target{Cluster: "east"}, []string{"ip", "route", "del", "203.0.113.80/30"}, testbed.Stdio{}); err != nil {
			t.Error(err)
		}
		if err := k.bed.HealAll(ctx); err != nil {
			t.Error(err)
		}
	})

	external := [][]*held{
		m.holdHTTP("node port", outside, netip.AddrPortFrom(node, 31881)),
		m.holdHTTP("node port from another node", "east/node2", netip.AddrPortFrom(node, 31881)),
		m.holdHTTP("external IP", outside, netip.MustParseAddrPort("203.0.113.81:80")),
		m.holdHTTP("load balancer IP", outside, netip.MustParseAddrPort("203.0.113.82:80")),
	}
	derived := lb.DerivedName(lb.Name{Namespace: "resets", Name: "exported"})
	// A direct connection has the longest timeout of the pod's Services.
	patient := [][]*held{
		m.holdHTTP("ServiceImport", "east/node1", addressOf("east", "service/"+derived.Name, ".spec.clusterIP", 80)),
		m.holdHTTP("headless", "east/node1", addressOf("west", "pod/db", ".status.podIP", backendPort)),
	}
	fault := time.Now()
	if err := k.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	m.wantReset(fault, 3*time.Second, external...)
	m.wantReset(fault, 15*time.Second, patient...)
	if err := k.bed.HealAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.waitPrinted("east/node1", `causeway_peer_connected{peer_cluster="west"} 1`, "metrics")
}
