package policies

import (
	"context"
	"encoding/json"
	"net/netip"
	"testing"

	"causeway/identity"
	"causeway/internal/version"
	"causeway/observe/api"
	"causeway/policy"
)

func denying(peers string) string {
	return cnp("client", "egress: [{toEntities: [all]}], egressDeny: [{"+peers+"}]")
}

func westNode(name, address, release string) identity.Node {
	return identity.Node{Cluster: "west", ClusterID: 2, Name: name, Address: netip.MustParseAddr(address), Release: release}
}

// kubernetesNamespace is a Namespace of west, as its API server labels it.
func kubernetesNamespace(name string) policy.Document {
	return policy.Document{
		Cluster: "west", Kind: policy.KindNamespace, Name: name,
		Labels: map[string]string{policy.NameLabel: name},
	}
}

func TestDenyRulesFollowWhatAPeerOmits(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Ask = func(context.Context, string, []byte) ([]byte, error) {
			return json.Marshal(peerResponse{Side: api.PolicySide{Allowed: true}})
		}
		n.restart()
		client := n.pod("east", "client", "10.1.1.2")
		web := n.pod("west", "web", "10.2.1.2")
		job := n.pod("west", "job", "10.2.1.3")
		put(n, n.tables.Nodes, westNode("node1", "172.29.2.11", version.Previous))
		n.apply(denying("toEndpoints: [{matchLabels: {job-name: nightly}}]"))
		n.want(client, job, true) // Without Kubernetes, no label is omitted.

		put(n, n.tables.Documents, kubernetesNamespace("other"))
		n.want(client, job, false)
		n.want(client, web, false)
		n.explains("client", "west/default/job", false)
		n.warns("")

		job.Labels = identity.Labels{identity.NamespaceLabel: "default", policy.OmittedLabel: policy.ListOmitted([]string{"job-name"})}
		n.announce("west", job)
		put(n, n.tables.Nodes, westNode("node1", "172.29.2.11", version.Current()))
		n.want(client, job, false)
		n.want(client, web, true)

		n.apply(denying("toEndpoints: [{matchLabels: {" + policy.NamespaceLabels + "team: a}}]"))
		n.want(client, web, false)
		put(n, n.tables.Documents, kubernetesNamespace("default"))
		n.want(client, web, true)
	})
}

func TestDenyRulesSelectPeersNodes(t *testing.T) {
	at := func(address string) identity.Endpoint {
		return identity.Endpoint{Name: address, Identity: identity.RemoteNode, Address: netip.MustParseAddr(address)}
	}
	local := at("172.29.1.11")
	first := at("172.29.2.11")
	second := at("172.29.2.12")

	onNode(t, func(n *testNode) {
		client := n.pod("east", "client", "10.1.1.2")
		put(n, n.tables.Nodes, westNode("node1", first.Name, version.Current()))
		put(n, n.tables.Nodes, westNode("node2", second.Name, version.Current()))
		denies := func(labels string, want ...bool) {
			n.Helper()
			n.apply(denying("toNodes: [{matchLabels: {" + labels + "}}]"))
			for i, node := range []identity.Endpoint{local, first, second} {
				n.want(client, node, !want[i])
			}
		}

		denies("kubernetes.io/hostname: node1", true, true, false)
		denies(policy.ClusterLabel+": east", true, false, false)
		denies(policy.ClusterLabel+": west", false, true, true)
		denies("role: db", false, false, false)
		put(n, n.tables.Documents, kubernetesNamespace("default"))
		denies("role: db", false, true, true)

		n.config.Mesh = fakeMesh{westDown: true}
		n.restart(client)
		n.want(client, first, false)
	})
}
