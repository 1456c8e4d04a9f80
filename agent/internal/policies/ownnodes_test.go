package policies

import (
	"net/netip"
	"slices"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/policy"
)

// admitsNode evaluates a connection from another node to this one.
func (k *fakeKernel) admitsNode(from netip.Addr, protocol policy.Protocol, port uint16) bool {
	peers := slices.Concat(k.identities[identity.RemoteNode], k.ranges.At(hostPrefix(from)))
	return k.sets[k.subjects[datapath.NodeLink].Set].Judge(policy.Ingress, peers, protocol, port, true).Allowed
}

func TestFirewallClosesTheClusterPortsToPeers(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Node.Chained = true
		n.config.MeshPorts = []uint16{7958}
		n.restart()
		n.apply("{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: firewall}, " +
			"spec: {nodeSelector: {}, ingress: [{}]}}")

		own := identity.Node{Cluster: "east", ClusterID: 1, Name: "node2", Address: netip.MustParseAddr("172.29.1.12")}
		peer := identity.Node{Cluster: "west", ClusterID: 2, Name: "node1", Address: netip.MustParseAddr("172.29.2.11")}
		put(n, n.tables.Nodes, own)
		put(n, n.tables.Nodes, peer)

		for protocol, ports := range map[policy.Protocol][]uint16{policy.TCP: {6443, 2379, 179}, policy.UDP: {8472}} {
			for _, port := range ports {
				if !n.kernel.admitsNode(own.Address, protocol, port) || n.kernel.admitsNode(peer.Address, protocol, port) {
					n.Errorf("port %d is closed to the own cluster, or open to a peer", port)
				}
			}
		}
		if !n.kernel.admitsNode(peer.Address, policy.TCP, 7958) {
			n.Error("the peering port is closed to a peer")
		}
	})
}
