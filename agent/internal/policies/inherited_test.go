package policies

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"causeway/identity"
)

func TestNewDenyRuleCoversAnUnlistedPeer(t *testing.T) {
	const west = "[{toEndpoints: [{matchLabels: {app: %s, io.cilium.k8s.policy.cluster: west}}]}]"
	const deny = "egress: [{toEntities: [all]}], egressDeny: " + west
	onNode(t, func(n *testNode) {
		old := n.pod("east", "old", "10.1.1.2")
		late := n.pod("east", "late", "10.1.1.3")
		api := n.pod("west", "api", "10.2.1.3")
		foe := n.pod("west", "foe", "10.2.1.4")
		n.apply(cnp("old", fmt.Sprintf(deny, "foe")))
		n.kernel.afterWrite = func() { n.want(old, api, true); n.want(old, foe, false) }
		n.config.Mesh = fakeMesh{westDown: true}
		n.restart(old, late)

		// The next agent finds the selector in the kernel, but must not trust it.
		n.apply(cnp("late", "egress: "+fmt.Sprintf(west, "api")))
		n.want(late, foe, false)
		n.restart(old, late)
		n.apply(cnp("late", fmt.Sprintf(deny, "api")))
		n.advance(5 * gcInterval)
		n.want(late, api, false)
		n.want(late, old, true)

		n.announce("west", api)
		n.announce("west", foe)
		n.want(late, api, false)
		n.want(late, foe, true)
	})
}

func TestUnlistedPeerKeepsItsPodCIDRs(t *testing.T) {
	onNode(t, func(n *testNode) {
		shop := n.pod("east", "shop", "10.1.1.2")
		cidr := netip.MustParsePrefix("10.2.1.0/24")
		put(n, n.tables.Nodes, identity.Node{Cluster: "west", ClusterID: 2, Name: "node1", PodCIDRs: []netip.Prefix{cidr}})
		n.apply(knp("shop", "ingress: [{from: [{ipBlock: {cidr: 10.2.0.0/16}}]}]"))
		for _, down := range []bool{true, false} { // West returns without that node.
			n.config.Mesh = fakeMesh{westDown: down}
			n.restart(shop)
			if slices.Contains(n.kernel.podCIDRs, cidr) != down {
				n.Errorf("west is down: %t, and the kernel has %v", down, n.kernel.podCIDRs)
			}
		}
	})
}
