package datapath_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// balancerBed has a server in the first cluster, whose load balancer IP leads to its own node and
// to another one. The second cluster's node masquerades two pods.
type balancerBed struct {
	t           *testing.T
	m           *mesh
	server      *pod
	friend, foe *pod
	// host is a process of their node.
	host *pod
	// ips are the frontends at the server's node, and at the other one.
	ips     []netip.AddrPort
	origins datapath.Origins
}

func newBalancerBed(t *testing.T, opts options) *balancerBed {
	b := newSilentBalancerBed(t, opts)
	b.server.serveIdentify()
	return b
}

// newSilentBalancerBed has a server that does not listen yet.
func newSilentBalancerBed(t *testing.T, opts options) *balancerBed {
	testenv.Tools(t, "nft")
	opts.outside = true
	create := newMesh
	if opts.encrypted {
		create = newEncryptedMeshWith
	}
	m := create(t, opts, 1, 1, 2)
	other := m.nodes[0]
	home := m.nodes[1]
	peer := m.nodes[2]
	add := (*node).addPod
	if opts.chained {
		add = (*node).addChainedPod
	}
	if opts.chained && opts.encrypted {
		for _, n := range m.nodes {
			n.addChainedPod(299) // Its address is a tunnel address in this mesh.
			n.addChainedPod(299)
		}
	}

	b := &balancerBed{t: t, m: m, server: add(home, 300), friend: add(peer, 301), foe: add(peer, 302)}
	b.host = &pod{ns: peer.ns, row: identity.Endpoint{Address: peer.row.Address}}
	b.origins = datapath.Origins{ByQuestion: true, Peers: opts.chained, OwnPods: opts.chained}
	m.learnRanges()

	ip := outsider(b.server.addr())
	for _, n := range []*node{home, other} {
		ip = ip.Next()
		at := netip.AddrPortFrom(ip, 81)
		b.ips = append(b.ips, at)
		peer.ns.command(t, "ip", "route", "add", ip.String(), "via", n.gatewayFor(ip))
		if opts.chained {
			n.balanceAsKubeProxy(t, at, b.server)
		} else {
			n.openOutside(at, false, b.server)
		}
	}
	if opts.sameRanges { // The nodes of one cluster have the same range too, and cannot reach each other's pods.
		b.ips = b.ips[:1]
	} else if opts.chained {
		m.routeAsPlugin(other, home)
	}

	peer.masqueradePort81(t)
	return b
}

// gatewayFor returns the node's address in the family of another.
func (n *node) gatewayFor(ip netip.Addr) string {
	if ip.Is6() == n.row.Address.Is6() {
		return n.row.Address.String()
	}
	return n.row.OtherAddress.String()
}

func (n *node) masqueradePort81(t *testing.T) {
	n.ns.do(t, func() {
		sysctl(t, "net/ipv4/ip_forward", "1")
		sysctl(t, "net/ipv6/conf/all/forwarding", "1")
	})
	n.ns.command(t, "nft", `table inet plugin { chain out { type nat hook postrouting priority srcnat;
		meta l4proto { tcp, udp } th dport 81 masquerade fully-random; }; }`)
}

func (n *node) balanceAsKubeProxy(t *testing.T, at netip.AddrPort, server *pod) {
	family := map[bool]string{false: "ip", true: "ip6"}[at.Addr().Is6()]
	n.ns.do(t, func() { sysctl(t, "net/ipv6/conf/all/forwarding", "1") })
	n.ns.command(t, "nft", fmt.Sprintf(`table %[1]s kubernetes {
		chain in { type nat hook prerouting priority dstnat;
			%[1]s daddr %[2]s meta l4proto { tcp, udp } th dport 81 meta mark set 0x4000 dnat to %[3]s; }
		chain out { type nat hook postrouting priority srcnat; meta mark 0x4000 masquerade fully-random; }; }`,
		family, at.Addr(), netip.AddrPortFrom(server.addr(), 7080)))
}

func (b *balancerBed) routesOf(clients ...*pod) (all []route) {
	for _, client := range clients {
		for _, ip := range b.ips {
			all = append(all, route{client, ip})
		}
	}
	return all
}

// enforce gives the server a policy, and has its cluster's nodes ask the others.
func (b *balancerBed) enforce(isolates bool, rules ...policy.Rule) {
	for i := range rules {
		rules[i].Direction = policy.Ingress
	}
	spec := policy.Spec{Isolates: [2]bool{policy.Ingress: isolates}, Rules: rules}
	b.server.enforceRoles(b.t, spec, map[*pod]string{b.friend: "friend", b.foe: "foe"})

	all := map[netip.Addr]datapath.AskedNode{}
	for _, n := range b.m.nodes {
		all[n.row.Address] = datapath.AskedNode{Address: n.row.Address}
	}
	for _, n := range b.m.nodes[:2] {
		must(b.t, n.dp.Policies().PutOrigins(b.origins))
		must(b.t, n.dp.Policies().PutAskedNodes(all, true))
	}
}

func (b *balancerBed) wantServed(clients ...*pod) {
	b.t.Helper()
	for _, r := range b.routesOf(clients...) {
		r.source(b.t)
	}
}

func denyFoe() policy.Rule { return policy.Rule{Action: policy.Deny, Peers: byRole("foe")} }

func inBothModes(t *testing.T, opts options, test func(*balancerBed)) {
	for name, chained := range map[string]bool{"cni": false, "chained": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			opts := opts
			opts.chained = chained
			test(newBalancerBed(t, opts))
		})
	}
}

func TestDenyRulesHoldAtLoadBalancerIPs(t *testing.T) {
	t.Parallel()
	inBothModes(t, options{}, (*balancerBed).testDenial)
}

func TestDenyRulesHoldAtLoadBalancerIPsInEveryVariant(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	for name, opts := range map[string]options{
		"IPv6": allIPv6, "clsact": {clsact: true}, "WireGuard": {encrypted: true}, "aliases": {sameRanges: true},
	} {
		t.Run(name, func(t *testing.T) { inBothModes(t, opts, (*balancerBed).testDenial) })
	}
}

func (b *balancerBed) testDenial() {
	t := b.t
	peer := b.foe.node
	before := peer.tunnelPackets(t)
	sources := map[route]netip.Addr{}
	for _, r := range b.routesOf(b.friend, b.host) {
		sources[r] = r.source(t)
	}
	b.wantServed(b.foe)
	if sent := peer.tunnelPackets(t) - before; sent > 0 && !b.m.options.encrypted { // WireGuard has its own probes.
		t.Errorf("without a rule, the peer's node has sent %d packets through the tunnel", sent)
	}

	// With this, an origin has the pod's address, which may need its alias.
	b.origins.Outsiders = b.m.options.chained && b.m.options.sameRanges
	b.enforce(false, denyFoe())
	for r, before := range sources {
		if now := r.source(t); now != before {
			t.Errorf("the server sees %s as %s, and has seen it as %s", r, now, before)
		}
	}
	wantDenied(t, b.m, "a deny rule", b.routesOf(b.foe))

	// Datagrams that exceed the tunnel's MTU, whole and in fragments.
	if b.server.addr().Is4() && !b.m.options.underlay6 {
		local := b.ips[0]
		for _, size := range []int{1472, 4000} {
			route{b.friend, local}.wantServed(t, size)
			wantDeniedAtSize(t, b.m, "a large datagram", []route{{b.foe, local}}, size)
		}
	}
}

// An answer can only get a pod denied. Otherwise it is the external client that it was.
func TestAskedPodsKeepTheirNodesRules(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	inBothModes(t, options{}, func(b *balancerBed) {
		t := b.t
		address := b.foe.node.row.Address
		b.origins.Outsiders = b.m.options.chained
		denyBlock := func(a netip.Addr) policy.Rule {
			return policy.Rule{Action: policy.Deny, Peers: []policy.Peer{{Block: single(a), Outside: true}}}
		}

		b.enforce(false, denyFoe(), denyBlock(address.Next()))
		b.wantServed(b.friend, b.host)
		wantDenied(t, b.m, "beside a CIDR rule", b.routesOf(b.foe))

		b.enforce(false, denyFoe(), denyBlock(address))
		wantDenied(t, b.m, "a rule for the node's IP", b.routesOf(b.friend, b.host))

		b.enforce(true, denyFoe(), policy.Rule{Peers: byRole("friend")})
		wantDenied(t, b.m, "an allow rule for the pod", b.routesOf(b.friend))

		if b.m.options.chained {
			return // kube-proxy hides the address from allow rules, and from those for nodes.
		}
		b.enforce(true, denyFoe(), allowCIDR(single(address))[0])
		b.wantServed(b.friend, b.host)
		route{b.friend, b.ips[1]}.wantServed(t, 4000)
		wantDenied(t, b.m, "an allow rule for the node's IP", b.routesOf(b.foe))

		b.enforce(false, denyFoe(), policy.Rule{Action: policy.Deny, Peers: []policy.Peer{{Kind: policy.RemoteNode}}})
		wantDenied(t, b.m, "a rule for nodes", b.routesOf(b.friend, b.host))
	})
}

func (n *node) blockTunnel(t *testing.T) {
	n.ns.command(t, "nft", "table inet cut { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }")
}

func TestSilentNodeFailsClosedOnlyUnderDenyRules(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	inBothModes(t, options{}, func(b *balancerBed) {
		t := b.t
		peer := b.foe.node
		onPort := denyFoe()
		onPort.Ports = []policy.Port{{Protocol: policy.TCP, First: 7081, Last: 7081}}
		b.enforce(false, onPort)
		peer.blockTunnel(t)

		// The first SYN is lost, and its retransmission goes ahead.
		for _, r := range b.routesOf(b.foe) {
			testenv.Eventually(t, r.String()+" connects", func() bool { return r.from.ns.connects(t, r.to) })
		}
		b.wantServed(b.foe, b.host)

		b.enforce(false, denyFoe())
		wantDenied(t, b.m, "without an answer", b.routesOf(b.foe, b.friend))

		peer.ns.command(t, "nft", "delete table inet cut")
		for _, r := range b.routesOf(b.friend) {
			testenv.Eventually(t, r.String()+" connects again", func() bool { return r.from.ns.connects(t, r.to) })
		}
		b.wantServed(b.friend, b.host)
	})
}

func TestDenyRulesHoldAtASecondaryIP(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	inBothModes(t, options{}, func(b *balancerBed) {
		t := b.t
		other := b.m.nodes[0]
		home := b.server.node
		add := map[bool]func(uint16) *pod{false: other.addPod, true: other.addChainedPod}[b.m.options.chained]
		b.friend, b.foe, b.ips = add(303), add(304), b.ips[:1]

		// The second network has its own source address.
		source := netip.MustParseAddr("192.0.2.9")
		ip := b.ips[0].Addr()
		for n, a := range map[*node]netip.Addr{other: source, home: ip} {
			n.ns.do(t, func() {
				link, err := netlink.LinkByIndex(n.config.UnderlayIndex)
				must(t, err)
				must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(a, 24))}))
				_, err = n.dp.ServeLinks()
				must(t, err)
			})
		}
		other.masqueradePort81(t)
		b.wantServed(b.foe)

		b.enforce(false, denyFoe())
		must(t, home.dp.Policies().PutAskedNodes(map[netip.Addr]datapath.AskedNode{source: {Address: other.row.Address}}, false))
		b.wantServed(b.friend, &pod{ns: other.ns, row: identity.Endpoint{Address: source}})
		wantDenied(t, b.m, "a deny rule", b.routesOf(b.foe))
	})
}

// A peer that claims another machine's IP must neither get its packets, nor cut them off.
func TestUnprovenNodeIsNotAsked(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	b := newBalancerBed(t, options{})
	b.enforce(false, denyFoe())

	home := b.server.node
	row := b.server.node.tunnelTo(b.foe.node)
	row.Unproven = true
	must(t, home.dp.Tunnels().Update(t.Context(), row))

	before := home.tunnelPackets(t)
	route{b.host, b.ips[0]}.source(t)
	if sent := home.tunnelPackets(t) - before; sent > 0 {
		t.Errorf("%d packets have taken the tunnel", sent)
	}
}

// An answer is no way past the network's firewalls.
func TestUnaskedAnswerIsDropped(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	b := newBalancerBed(t, options{})
	b.enforce(false, denyFoe())
	home := b.server.node
	peer := b.foe.node

	const questionVNI = 251
	answer := packet{
		dstMAC: "02:00:00:00:00:00", srcMAC: "06:00:00:01:00:00", dst: b.ips[0].Addr(), dstPort: b.ips[0].Port(),
	}
	for reason, source := range map[string]netip.Addr{
		datapath.DropNoConnection: peer.row.Address, datapath.DropForeignIdentity: b.m.nodes[0].row.Address,
	} {
		answer.src = source
		_, err := mustDial(t, peer.ns, home.row.Address).Write(vxlan(questionVNI, answer.bytes()))
		must(t, err)
		testenv.Eventually(t, "the drop is counted as "+reason, func() bool { return home.drops(reason) == 1 })
	}
}

func TestAskedNodesOutliveTheAgentUntilReplaced(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	b := newBalancerBed(t, options{})
	b.ips = b.ips[:1]
	b.enforce(false, denyFoe())

	home := b.server.node
	must(t, home.dp.Close())
	home.load()
	must(t, home.dp.Policies().PutAskedNodes(nil, false))
	wantDenied(t, b.m, "after a restart", b.routesOf(b.foe))

	// That is also how a node of 0.6.0 is treated.
	must(t, home.dp.Policies().PutAskedNodes(nil, true))
	b.wantServed(b.foe)
}

// A node names no pod that its scope hides from the peer.
func TestHiddenPodsStayExternalClients(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	b := newBalancerBed(t, options{})
	b.enforce(false, denyFoe())

	b.foe.node.limit(t, b.server.node, datapath.ExportPods(b.foe.row.Identity))
	wantDenied(t, b.m, "an exported pod", b.routesOf(b.foe))

	b.foe.node.limit(t, b.server.node)
	b.wantServed(b.foe)
}
