package policies

import (
	"net/netip"
	"slices"
	"testing"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/policy"
)

func TestProxiedClientsAreInTheirNodesCIDR(t *testing.T) {
	onNode(t, func(n *testNode) {
		server := n.pod("east", "server", "10.1.1.2")
		client := n.pod("west", "client", "10.2.1.2")
		n.apply(knp("server", "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]"))
		cidr := netip.MustParsePrefix("10.2.1.0/24")
		put(n, n.tables.Nodes, identity.Node{Cluster: "west", Name: "node1", PodCIDRs: []netip.Prefix{cidr}})
		if !slices.Contains(n.kernel.podCIDRs, cidr) {
			n.Errorf("the kernel has the pod CIDRs %v, without that of a new node", n.kernel.podCIDRs)
		}

		// Drops and policy try name the verdict that the kernel has reached.
		put(n, n.tables.Peers, table.Peer{Name: "west"})
		put(n, n.tables.Addresses, identity.Address{Cluster: "west", Prefix: cidr, Node: "node1"})
		for peer, want := range map[identity.Number]bool{client.Identity: true, identity.World: false} {
			f := n.cfg.view().resolveFlow(policy.Seen{
				Direction: policy.Ingress, Pod: server.Address, PodIdentity: server.Identity,
				Peer: cidr.Addr().Next(), PeerIdentity: peer, Protocol: policy.TCP, Port: 80})
			if why, denied := f.deniedBy(n.applied.Load().policies); denied == want {
				n.Errorf("identity %d from the node's address: %s", peer, why)
			}
		}
	})
}
