package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

func TestPoliciesOfNodes(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.Tools(t, "ip")
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{})
	near := b.party("east/default/near", "node1")
	far := b.party("east/default/far", "node2")
	twin := b.party("west/default/far", "node1")
	node1 := b.node("east", 0)
	node2 := b.node("east", 1)
	abroad := b.node("west", 0)
	world := b.outsider("east")
	firewall := func(metadata, rules string) string {
		return written("CiliumClusterwideNetworkPolicy", "firewall"+metadata, "nodeSelector: {matchLabels: {kubernetes.io/hostname: node1}}, "+rules)
	}
	b.part("ingress", func(b policyBed) {
		old, err := node1.dial("tcp", netip.AddrPortFrom(world.v4, 7001), mayTake)
		b.must(err)
		defer old.Close()
		b.apply("east", firewall("", fmt.Sprintf(`ingress: [{fromCIDR: [%s/32], toPorts: [{ports: [{port: "7001"}]}]},
  {fromEntities: [remote-node], toPorts: [{ports: [{port: "7002"}]}]}, {fromEndpoints: [{}], toPorts: [{ports: [{port: "7003"}]}]}]`, world.v4)))
		var all []attempt
		for from, open := range map[*party]string{world: "7001", node2: "7002", abroad: "7002", near: "7003", far: "7003", twin: "none"} {
			for _, port := range []string{"7001", "7002", "7003", "7001/udp", "7002/udp", "7003/udp"} {
				all = append(all, attempt{from, node1, port, strings.HasPrefix(port, open)}, attempt{node1, from, port, true})
			}
		}
		b.want(append(all, attempt{world, node2, "7003", true}, attempt{world, abroad, "7003", true}, attempt{node1, node1, "7003", true})...)
		b.must(echo(old, 1, mayTake))
		if !node1.pings(near.v4, mayTake) || world.pings(node1.v4, silence) {
			b.Error("echoes go the wrong way")
		}
		if said, _ := b.typed("", "drops"); !strings.Contains(said, "the node is isolated by CiliumClusterwideNetworkPolicy firewall") {
			b.Errorf("drops say:\n%s", said)
		}
	})
	b.part("a closed node stays in the mesh, and carries its pods", func(b policyBed) {
		b.apply("east", firewall("", "ingress: [{}], egress: [{}]"))
		b.want(attempt{node1, world, "7001", false}, attempt{node1, node2, "7001/udp", false}, attempt{node1, near, "7001", false}, attempt{node1, twin, "7001", false})
		agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
		b.kill(agent)
		b.happen(attempt{world, node1, "7001", false})
		b.start(agent)
		b.await("east")
		late := b.party("east/default/late", "node1")
		b.want(attempt{node1, late, "7001", false}, attempt{late, node1, "7001", false}, attempt{world, node1, "7001", false},
			attempt{late, world, "7001", true}, attempt{late, world, "7001/udp", true}, attempt{late, twin, "7001", true}, attempt{far, late, "7001/udp6", true})
		for _, node := range []string{"east/node1", "west/node2"} {
			b.eventually("status of "+node, func() string {
				if said, code := run(b.T, b.bed, node, "clustermesh", "status"); code != 0 {
					return said
				}
				return ""
			})
		}
	})
	b.part("audited, and policies of pods", func(b policyBed) {
		b.apply("east", firewall(`, annotations: {causeway.io/audit: "true"}`, "ingress: [{}]"), written("CiliumClusterwideNetworkPolicy", "pods", "endpointSelector: {}, ingress: [{}]"))
		b.want(attempt{world, node1, "7002", true}, attempt{node1, near, "7001", true}, attempt{node1, far, "7001", false})
		if said, _ := b.typed("", "drops"); !strings.Contains(said, "audited") {
			b.Errorf("drops say:\n%s", said)
		}
		if said, code := b.typed(firewall("", "egress: [{toFQDNs: [{matchName: a.example}]}]"), "apply", "-f", "-"); code == 0 || !strings.Contains(said, "spec.egress[0].toFQDNs") {
			b.Errorf("names for a node: %s", said)
		}
	})
}

// A node of IPv6 that is closed has to go on answering neighbor discovery.
func TestPoliciesOfNodesOfIPv6(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.Tools(t, "ip")
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Clusters: []string{"east"}, Underlay: testbed.UnderlayIPv6})
	near := b.party("east/default/near", "node1")
	far := b.party("east/default/far", "node2")
	node1 := b.node("east", 0)
	node2 := b.node("east", 1)
	world := b.outsider("east")
	b.apply("east", written("CiliumClusterwideNetworkPolicy", "firewall", fmt.Sprintf(`nodeSelector: {matchLabels: {kubernetes.io/hostname: node1}}, egress: [{}],
  ingress: [{fromCIDR: ["%s/128"], toPorts: [{ports: [{port: "7001"}]}]}, {fromEntities: [remote-node], toPorts: [{ports: [{port: "7002"}]}]}]`, world.v6)))
	for _, machine := range []string{"east/node1", "east/node2", "east/kvstore"} {
		b.command(machine, "ip", "-6", "neighbour", "flush", "dev", "eth0")
	}
	b.want(attempt{world, node1, "7001/tcp6", true}, attempt{world, node1, "7001/udp6", true}, attempt{world, node1, "7002/tcp6", false},
		attempt{node2, node1, "7002/tcp6", true}, attempt{node2, node1, "7001/udp6", false}, attempt{node1, world, "7001/tcp6", false},
		attempt{near, node1, "7001/tcp6", false}, attempt{far, near, "7001/tcp6", true}, attempt{near, world, "7001/tcp6", true})
}
