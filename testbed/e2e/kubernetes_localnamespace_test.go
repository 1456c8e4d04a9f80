package e2e

import (
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/testbed"
)

// Cilium's annotation takes a Namespace out of the mesh, in both directions.
func TestKubernetesLocalNamespace(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	testenv.Tools(t, "etcdctl")
	b := &mesh{T: t, bed: mustUp(t, testbed.Options{Kubernetes: true, Nodes: 1})}
	gossip := b.captureGossip("west")
	m := (&kube{T: t, bed: b.bed}).mesh(hiddenName, 1, 0)
	both := append(m.pods("east"), m.pods("west")...)
	readAsWest := func() string { return b.etcdctl("west", "get", "--prefix", kvstore.Prefix) }
	m.waitAnswers("west", both...)
	b.wantPrinted(readAsWest(), hiddenName)
	gossip.await(hiddenName + "/" + m.pods("east")[0])

	m.in("east", "annotate", "namespace", hiddenName, "clustermesh.cilium.io/global=false")
	b.awaitForgotten("west", m.pods("east")[0])
	for _, cluster := range []string{"east", "west"} {
		m.waitAnswers(cluster, m.pods(cluster)...)
	}
	m.says("east", "NotGlobal", "get", "events")

	// A starting agent has its pods before their Namespaces.
	gossip = b.captureGossip("west")
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(agent)
	b.start(agent)
	b.wantConnected("east", "west")
	gossip.await("facts/east/")
	gossip.awaitSync()
	plain, _, _ := gossip.decrypt()
	b.wantWithout("west's gossip", plain, "east/"+hiddenName, m.pods("east")[0])
	b.wantWithout("etcdctl as west", readAsWest(), hiddenName)

	m.in("east", "annotate", "namespace", hiddenName, "clustermesh.cilium.io/global-")
	for _, cluster := range []string{"east", "west"} {
		m.waitAnswers(cluster, both...)
	}
}
