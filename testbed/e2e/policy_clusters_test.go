package e2e

import (
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

func TestDenyRulesAcrossClusters(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	cart := b.party("east/shop/cart", "node1")
	local := b.party("east/web/frontend", "node1")
	tenant := b.party("west/shop/till", "node1")
	remote := b.party("west/web/frontend", "node1")
	node := b.node("east", 0)

	const shop = "{namespaces: {matchLabels: {kubernetes.io/metadata.name: shop}}}"
	admin := func(rules string) string {
		return written("ClusterNetworkPolicy", "tenant", "tier: Admin, priority: 1, subject: "+shop+", "+rules)
	}

	b.part("the example denies a peer", func(b policyBed) {
		b.apply("east", readPage(b.T, "../../examples/shop/deny-peer.yaml"))
		b.want(attempt{tenant, cart, "7001", false}, attempt{remote, cart, "7001/udp6", false},
			attempt{local, cart, "7001", true}, attempt{node, cart, "7001", true}, attempt{cart, remote, "7001", true})
	})
	b.part("a deny rule needs no cluster", func(b policyBed) {
		b.apply("east", admin("ingress: [{action: Deny, from: [{namespaces: {}}]}], egress: [{action: Deny, to: ["+shop+"]}]"))
		b.want(attempt{local, cart, "7001", false}, attempt{remote, cart, "7001", false}, attempt{node, cart, "7001", true},
			attempt{cart, tenant, "7001", false}, attempt{cart, remote, "7001", true})
	})
	b.part("it skips what an earlier rule passes, on that port", func(b policyBed) {
		b.apply("east", admin("ingress: [{action: Pass, from: ["+shop+"], protocols: [{tcp: {destinationPort: {number: 7001}}}]}, "+
			"{action: Deny, from: [{namespaces: {}}]}]"))
		b.want(attempt{tenant, cart, "7001", true}, attempt{tenant, cart, "7002", false},
			attempt{tenant, cart, "7001/udp", false}, attempt{remote, cart, "7001", false})
		if tenant.pings(cart.v4, silence) {
			b.Error("the rule does not deny ICMP")
		}

		b.apply("east", written("NetworkPolicy", "local, namespace: shop", "podSelector: {}, ingress: [{from: [{podSelector: {}}]}]"))
		b.want(attempt{tenant, cart, "7001", false})
	})
	b.part("a Cilium rule denies the own node", func(b policyBed) {
		b.apply("east", written("CiliumNetworkPolicy", "host, namespace: shop", `endpointSelector: {}, ingress: [{fromEntities: [all]}],
			ingressDeny: [{fromEntities: [cluster], toPorts: [{ports: [{port: "7001"}]}]}]`))
		b.want(attempt{node, cart, "7001", false}, attempt{node, cart, "7002", true},
			attempt{remote, cart, "7001", false}, attempt{cart, node, "7001", true})
	})
}
