package datapath_test

import (
	"net/netip"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// routePodIPs lets the nodes reach a node's pods over the network, as in a shared VPC.
func (n *node) routePodIPs(t *testing.T, from ...*node) {
	for _, other := range from {
		other.ns.command(t, "ip", "route", "add", "default", "via", n.gatewayFor(n.row.PodCIDRs[0].Addr()))
		other.ns.do(t, func() { sysctl(t, "net/ipv4/conf/eth0/rp_filter", "2") })
		if n.mesh.options.chained {
			other.masqueradePeers() // Its rules also keep the replies out of the tunnel.
		}
	}
}

// unmasquerade lets the clients keep their IPs.
func (b *balancerBed) unmasquerade() {
	b.foe.node.ns.command(b.t, "nft", "delete table inet plugin")
	b.foe.node.routePodIPs(b.t, b.m.nodes[:2]...)
}

func TestDenyRulesHoldForPodsThatAreNotMasqueraded(t *testing.T) {
	t.Parallel()
	inBothModes(t, options{}, (*balancerBed).testUnmasqueraded)
}

func TestDenyRulesHoldForPodsThatAreNotMasqueradedInEveryVariant(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	for name, opts := range map[string]options{"WireGuard": {encrypted: true}, "IPv6": allIPv6} {
		t.Run(name, func(t *testing.T) { inBothModes(t, opts, (*balancerBed).testUnmasqueraded) })
	}
}

func TestIPv6PodOnAnIPv4NodeReachesAPeersLoadBalancer(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	b := newBalancerBed(t, options{ranges: []int{6}, dual: true})

	// Kubernetes requires this, and so does a BPF program's route lookup.
	for _, n := range b.m.nodes {
		n.ns.do(t, func() { sysctl(t, "net/ipv4/ip_forward", "1") })
	}
	b.unmasquerade()
	b.wantServed(b.foe)
}

func (b *balancerBed) testUnmasqueraded() {
	t := b.t
	b.unmasquerade()
	b.wantServed(b.foe)

	b.enforce(false, denyFoe())
	b.wantServed(b.friend, b.host)
	wantDenied(t, b.m, "an ingress rule", b.routesOf(b.foe))

	// Otherwise the pod is the external client that it was. kube-proxy hides that from allow rules.
	if !b.m.options.chained {
		b.enforce(true, denyFoe(), policy.Rule{Peers: byRole("friend")})
		wantDenied(t, b.m, "an allow rule for the pod", b.routesOf(b.friend))

		b.enforce(true, denyFoe(), allowCIDR(single(b.friend.addr()))[0])
		b.wantServed(b.friend)
	}

	b.enforce(false, policy.Rule{Action: policy.Deny, Peers: byRole("other")})
	b.testEgressDenial()
}

func TestEgressDenyRulesStopOneWayDatagramsThatAreNotMasqueraded(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	for name, chained := range map[string]bool{"cni": false, "chained": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newSilentBalancerBed(t, options{chained: chained})
			s := newSink(t, b.server.ns, netip.AddrPortFrom(b.server.addr(), 7080))
			b.unmasquerade()
			b.denyEgress()

			s.checkOneWay(t, map[string][]route{"friend": b.routesOf(b.friend), "foe": b.routesOf(b.foe)}, 101)
		})
	}
}

func TestDenyRulesHoldForOwnPodsThatAreNotMasqueraded(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	b := newBalancerBed(t, options{})
	other := b.m.nodes[0]
	home := b.server.node
	b.friend, b.foe, b.ips = other.addPod(303), other.addPod(304), b.ips[:1]

	other.ns.command(t, "ip", "route", "add", b.ips[0].Addr().String(), "via", home.row.Address.String())
	other.ns.do(t, func() { sysctl(t, "net/ipv4/ip_forward", "1") })
	other.routePodIPs(t, home)
	b.wantServed(b.foe)

	b.enforce(false, denyFoe())
	b.wantServed(b.friend)
	wantDenied(t, b.m, "an ingress rule", b.routesOf(b.foe))

	b.enforce(false, policy.Rule{Action: policy.Deny, Peers: byRole("other")})
	b.denyEgress()
	other.askAll(t, datapath.Origins{Denials: identity.PodDenials{Egress: true}})
	b.wantServed(b.friend)
	wantDenied(t, b.m, "an egress rule", b.routesOf(b.foe))
}
