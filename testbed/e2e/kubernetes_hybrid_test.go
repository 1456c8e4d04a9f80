package e2e

import (
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Agents are replaced one by one, so each upgrade passes through mixed modes.
func TestKubernetesRoutingIsToggled(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "nft")
	parallel(t)
	k := ownKubernetes(t, withFilteredNode(testbed.Options{Clusters: []string{"east"}, Bare: true}))
	m := &mesh{T: t, bed: k.bed}
	k.must("install", "--context", "east", "--etcd-members", "1")
	k.apply("east", fmt.Sprintf(encryptedPod, "a", "node1")+fmt.Sprintf(encryptedPod, "b", "node2")+
		fmt.Sprintf(encryptedPod, "c", filteredNode)+fmt.Sprintf(encryptedService, "b", 30080, "Cluster", false))
	k.kubectl("wait", "--for=condition=Ready", "pod/a", "pod/b", "pod/c", inTime)
	client := (&worldClient{kube: k, cluster: "east", pod: "a"}).netns()
	pathsTo := func(object, field string) map[string]markedPath {
		paths := map[string]markedPath{}
		for ip := range strings.FieldsSeq(k.kubectl("get", object, "-o", "jsonpath={"+field+"}")) {
			paths[object+" at "+ip] = pathTo(client, addr(ip))
		}
		return paths
	}
	direct := pathsTo("pod/b", ".status.podIPs[*].ip")
	filtered := pathsTo("pod/c", ".status.podIPs[*].ip")
	nodePort := netip.AddrPortFrom(mustState(t, k.bed).Clusters[0].Nodes[0].Address, 30080)
	all := pathsTo("service/b", ".spec.clusterIP")
	all["forwarding node port"] = markedPath{k.bed.Internals().KVStoreNS("east"), nodePort}
	for name, p := range direct {
		all[name], all["node to "+name] = p, markedPath{k.bed.Internals().NodeNS("east", "node1"), p.to}
	}
	maps.Copy(all, filtered)
	for _, p := range all {
		m.awaitWire(p.to == nodePort, p)
	}
	upgrade := func(routing, encryption string) {
		k.must("upgrade", "--context", "east", "--routing", routing, "--encryption", encryption)
		for _, p := range direct {
			if encryption == "all" {
				m.awaitWire(false, p)
			} else {
				m.awaitEncapsulation(routing == "tunnel", p)
			}
		}
		k.awaitOutput(func() (string, error) { return k.clustermesh("status", "--verbose", "--context", "east") }, "east")
	}

	m.withoutLoss("switching on and off", all, func() {
		upgrade("hybrid", "inter-cluster")
		for _, p := range filtered {
			m.awaitEncapsulation(true, p)
		}
		out, err := k.clustermesh("upgrade", "--context", "east", "--encryption", "all")
		if err == nil || !strings.Contains(out, "--routing tunnel") {
			t.Errorf("encryption all with hybrid routing: got the error %v and:\n%s", err, out)
		}
		// These connections start untunneled.
		m.withoutLoss("switching only the routing", direct, func() {
			upgrade("tunnel", "inter-cluster")
			upgrade("hybrid", "inter-cluster")
		})
		upgrade("tunnel", "all")
	})
}
