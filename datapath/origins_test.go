package datapath_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/policy"
	tunnelhost "causeway/tunnel/host"
)

// translateAsKubernetes gives a node the rules of kube-proxy, portmap and a primary plugin that
// masquerades what leaves a CIDR. Port 30080 and the load balancer's port 81 lead to the server,
// and so does port 80 on its node.
func (n *node) translateAsKubernetes(t *testing.T, server *pod, unmasqueraded netip.Prefix) {
	family := "ip"
	backend := netip.AddrPortFrom(server.addr(), 7080)
	if server.addr().Is6() {
		family = "ip6"
	}
	hostPort := ""
	if n == server.node {
		hostPort = fmt.Sprintf("fib daddr type local meta l4proto { tcp, udp } th dport 80 dnat to %s;", backend)
	}

	n.ns.command(t, "nft", fmt.Sprintf(`table %[1]s kubernetes {
		chain in { type nat hook prerouting priority dstnat; %[3]s
			fib daddr type local meta l4proto { tcp, udp } th dport 30080 meta mark set 0x4000 dnat to %[2]s;
			%[1]s daddr %[4]s meta l4proto { tcp, udp } th dport 81 meta mark set 0x4000 dnat to %[2]s; }
		chain out { type nat hook postrouting priority srcnat; meta mark 0x4000 masquerade fully-random;
			%[1]s saddr %[5]s %[1]s daddr != %[6]s masquerade; }
		chain forward { type filter hook forward priority filter; ct state invalid drop; }; }`,
		family, backend, hostPort, outsider(server.addr()), n.row.PodCIDRs[0], unmasqueraded))

	must(t, n.dp.Scopes().SetOpenPorts(exportSet(append(exportPort(80), exportPort(30080)...)...), true))
	n.ns.do(t, func() {
		sysctl(t, "net/ipv6/conf/all/forwarding", "1")
		rules, err := tunnelhost.NewFirewall(tunnelhost.FirewallConfig{
			VXLANPort: 4789, PeerClients: &tunnelhost.PeerClientRules{Node: n.row.Address},
			Chained: &tunnelhost.ChainedRules{Node: n.row.Address},
		})
		must(t, err)
		must(t, rules.Ensure())
		must(t, rules.Close())
	})
}

// byRole selects the pods that enforceRoles gives a role.
func byRole(role string) []policy.Peer {
	return []policy.Peer{{Kind: policy.Pod, Pods: policy.Selector{{Key: "role", Values: []string{role}}}}}
}

// enforceRoles gives a chained pod a policy, as the agents of its cluster would.
func (p *pod) enforceRoles(t *testing.T, spec policy.Spec, roles map[*pod]string) {
	set := policy.Compile([]*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}},
		&policy.End{Kind: policy.Pod}, nil)
	ends := map[identity.Number]policy.End{
		identity.World: {Kind: policy.World}, identity.RemoteNode: {Kind: policy.RemoteNode},
		identity.Unknown: {Kind: policy.Stranger},
	}
	for other, role := range roles {
		ends[other.row.Identity] = policy.End{Kind: policy.Pod, Labels: map[string]string{"role": role}}
	}

	for _, n := range p.node.mesh.nodes {
		if n.row.ClusterID == p.node.row.ClusterID {
			must(t, n.dp.Policies().PutOrigins(datapath.Origins{Peers: true, OwnPods: true, Outsiders: true}))
		}
	}

	kernel := p.node.dp.Policies()
	scope := everywhere
	scope.DeniesClients = true
	p.row.NetNS = p.ns.path()
	p.node.ns.do(t, func() {
		must(t, kernel.Open())
		must(t, kernel.PutSet(set))
		must(t, kernel.PutRanges(policy.NewIndex(set.Peers), nil))
		for number, end := range ends {
			must(t, kernel.PutIdentity(number, policy.NewIndex(set.Peers).Of(&end), nil))
		}
		must(t, kernel.Move(datapath.Subject{Endpoint: p.row, Set: set.ID, Scope: scope}))
		must(t, kernel.Attach(p.row.IfIndex))
	})
}

// route is a client's way to a server.
type route struct {
	from *pod
	to   netip.AddrPort
}

func (r route) String() string { return fmt.Sprintf("%s to %s", r.from.addr(), r.to) }

// source returns the client's IP at the server, after checking both protocols.
func (r route) source(t *testing.T) (source netip.Addr) {
	t.Helper()
	for _, network := range outsideVariants {
		seen, conn := externalHost{ns: r.from.ns}.ask(t, network, r.to)
		if network == "tcp" {
			exchange(t, conn, 1<<14)
		}
		conn.Close()
		source = seen.from.Addr()
	}
	return source
}

// send returns a socket that has sent a datagram of some size.
func (r route) send(t *testing.T, size int) net.Conn {
	t.Helper()
	conn, err := r.from.ns.dial(t, "udp", r.to)
	must(t, err)
	_, err = conn.Write(make([]byte, size))
	must(t, err)
	return conn
}

func (r route) wantServed(t *testing.T, size int) {
	t.Helper()
	conn := r.send(t, size)
	defer conn.Close()

	if _, err := readServedBy(conn); err != nil {
		t.Errorf("%d bytes of UDP from %s: %v", size, r, err)
	}
}

// wantDenied expects a policy to drop the first packets of each route, with both protocols.
func wantDenied(t *testing.T, m *mesh, what string, routes []route) {
	t.Helper()
	wantDeniedAtSize(t, m, what, routes, 1)
}

func wantDeniedAtSize(t *testing.T, m *mesh, what string, routes []route, size int) {
	t.Helper()
	drops := func() (sum uint64) {
		for _, n := range m.nodes {
			sum += n.drops(datapath.DropPolicy)
		}
		return sum
	}

	var replies sync.WaitGroup
	defer replies.Wait()
	for _, r := range routes {
		before := drops()
		conn := r.send(t, size)

		served := make(chan struct{})
		replies.Go(func() {
			if _, err := readServedBy(conn); err == nil {
				t.Errorf("%s: UDP from %s is served", what, r)
				close(served)
			}
		})
		testenv.Eventually(t, fmt.Sprintf("%s: UDP from %s is dropped", what, r), func() bool {
			select {
			case <-served:
				return true
			default:
				return drops() > before
			}
		})
		conn.Close()
	}

	for _, r := range routes {
		replies.Go(func() {
			if r.from.ns.connects(t, r.to) {
				t.Errorf("%s: TCP from %s is served", what, r)
			}
		})
	}
}

func TestDenyRulesHoldThroughNetfilter(t *testing.T) {
	t.Parallel()
	testDenyRulesThroughNetfilter(t, options{}, false)
}

func TestDenyRulesHoldThroughNetfilterInEveryVariant(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) { testDenyRulesThroughNetfilter(t, opts, true) })
}

// netfilterRoutes returns a server that does not listen yet, and the routes to it of a friend and a foe
// on each node. With ipMasq, the plugin masquerades between nodes too.
func netfilterRoutes(t *testing.T, opts options, ipMasq bool) (*pod, map[*pod]string, map[string][]route) {
	testenv.Tools(t, "nft")
	opts.chained = true
	opts.outside = true
	m := newMesh(t, opts, 1, 1, 2)
	other := m.nodes[0]
	home := m.nodes[1]
	server := home.addChainedPod(300)
	roles := map[*pod]string{server: "server"}
	routes := map[string][]route{}

	for _, n := range m.nodes {
		for i, role := range []string{"friend", "foe"} {
			client := n.addChainedPod(301 + uint16(i))
			roles[client] = role
			destinations := []netip.AddrPort{
				netip.AddrPortFrom(server.addr(), 7080), netip.AddrPortFrom(home.row.Address, 30080),
				netip.AddrPortFrom(other.row.Address, 30080),
			}
			// Without br_netfilter, the reply would miss the NAT on the server's own bridge.
			if n != home {
				destinations = append(destinations, netip.AddrPortFrom(home.row.Address, 80))
			}
			if n.row.ClusterID == home.row.ClusterID {
				destinations = append(destinations, netip.AddrPortFrom(outsider(server.addr()), 81))
			}
			for _, to := range destinations {
				routes[role] = append(routes[role], route{client, to})
			}
		}
	}
	m.learnRanges()
	m.routeAsPlugin(other, home)
	for _, n := range []*node{other, home} {
		own := n.row.PodCIDRs[0]
		if !ipMasq {
			own = netip.PrefixFrom(own.Addr(), own.Bits()-8).Masked()
		}
		n.translateAsKubernetes(t, server, own)
		n.ns.do(t, func() { must(t, tunnelhost.PrepareForProxies(n.device, n.row.HasIPv6())) }) // as every chained agent does
	}
	return server, roles, routes
}

func testDenyRulesThroughNetfilter(t *testing.T, opts options, ipMasq bool) {
	server, roles, routes := netfilterRoutes(t, opts, ipMasq)
	server.serveIdentify()
	m := server.node.mesh
	other := m.nodes[0]
	home := m.nodes[1]

	sources := map[route]netip.Addr{}
	for _, r := range routes["friend"] {
		sources[r] = r.source(t)
	}
	if sent := other.tunnelPackets(t); sent == 0 {
		t.Fatal("the peer's connections have not used the tunnel")
	}
	wantAllowed := func(what string) {
		t.Helper()
		for r, before := range sources {
			if now := r.source(t); now != before {
				t.Errorf("%s: the server sees %s as %s, and has seen it as %s", what, r, now, before)
			}
		}
	}

	deny := policy.Rule{Direction: policy.Ingress, Action: policy.Deny, Peers: byRole("foe")}
	server.enforceRoles(t, policy.Spec{Rules: []policy.Rule{deny}}, roles)
	wantAllowed("beside a deny rule")
	wantDenied(t, m, "an ingress rule", routes["foe"])

	// Datagrams that exceed the tunnel's MTU, whole and in fragments. IPv6 learns that MTU instead.
	if server.addr().Is4() {
		toNodePort := func(role string) route {
			return routes[role][2] // from the other node's pod, to that node
		}
		toNodePort("friend").wantServed(t, 1472)
		toNodePort("friend").wantServed(t, 4000)
		wantDeniedAtSize(t, m, "a large datagram", []route{toNodePort("foe")}, 4000)
	}

	// The rules that select a pod decide before the default.
	allow := policy.Rule{Direction: policy.Ingress, Peers: byRole("friend")}
	server.enforceRoles(t, policy.Spec{Isolates: [2]bool{policy.Ingress: true}, Rules: []policy.Rule{deny, allow}}, roles)
	wantAllowed("allowed by name")

	// The tag has no room for an IPv6 address.
	if server.addr().Is4() {
		foe := newClient(t, m)
		bystander := m.nodes[2]
		var denied []route
		for _, n := range []*node{other, home} {
			nodePort := netip.AddrPortFrom(n.row.Address, 30080)
			denied = append(denied, route{&pod{ns: foe.ns, row: identity.Endpoint{Address: foe.addr}}, nodePort})
			allowed := route{&pod{ns: bystander.ns, row: identity.Endpoint{Address: bystander.row.Address}}, nodePort}
			sources[allowed] = map[*node]netip.Addr{other: other.row.Address, home: home.podSide()}[n]
		}

		deny.Peers = []policy.Peer{{Block: netip.PrefixFrom(foe.addr, 32), Outside: true}}
		server.enforceRoles(t, policy.Spec{Rules: []policy.Rule{deny}}, roles)
		wantAllowed("beside a CIDR rule")
		wantDenied(t, m, "a CIDR rule", denied)
	}

	// An egress rule applies to the backend's own port.
	server.enforceRoles(t, policy.Spec{Rules: []policy.Rule{allow}}, roles)
	denyEgressToServer(t, roles)
	wantAllowed("an egress rule for another port")
	wantDenied(t, m, "an egress rule", routes["foe"])
}

// denyEgressToServer denies the server's port to each foe, and another port to each friend.
func denyEgressToServer(t *testing.T, roles map[*pod]string) {
	for client, role := range roles {
		port := map[string]uint16{"foe": 7080, "friend": 7081}[role]
		if port == 0 {
			continue
		}
		client.enforceRoles(t, policy.Spec{Rules: []policy.Rule{{
			Direction: policy.Egress, Action: policy.Deny, Peers: byRole("server"),
			Ports: []policy.Port{{Protocol: policy.TCP, First: port, Last: port}, {Protocol: policy.UDP, First: port, Last: port}},
		}}}, roles)
	}
}

// connectByWireGuard gives two nodes an encrypted overlay, as Flannel and Calico can.
func connectByWireGuard(t *testing.T, nodes [2]*node) {
	port := 51820
	keys := [2]wgtypes.Key{{8: 1}, {8: 2}}
	for i, n := range nodes {
		other := nodes[1-i].row

		var err error
		n.ns.do(t, func() { err = netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: attrs("plugin-wg")}) })
		if errors.Is(err, errors.ErrUnsupported) {
			testenv.KernelLacks(t, "WireGuard")
		}
		if err != nil {
			t.Fatal(err)
		}

		n.ns.do(t, func() {
			client, err := wgctrl.New()
			must(t, err)
			defer client.Close()

			must(t, client.ConfigureDevice("plugin-wg", wgtypes.Config{
				PrivateKey: &keys[i], ListenPort: &port, Peers: []wgtypes.PeerConfig{{
					PublicKey: keys[1-i].PublicKey(), AllowedIPs: []net.IPNet{*ipNet(other.PodCIDRs[0])},
					Endpoint: &net.UDPAddr{IP: other.Address.AsSlice(), Port: port},
				}},
			}))
			up(t, "plugin-wg")
		})
		n.ns.command(t, "ip", "address", "add", n.row.PodCIDRs[0].Addr().String()+"/32", "dev", "plugin-wg")
		n.ns.command(t, "ip", "route", "add", other.PodCIDRs[0].String(), "dev", "plugin-wg")
		n.ns.do(t, func() {
			_, err := n.dp.ServeLinks()
			must(t, err)
		})
	}
}

func TestDenyRulesExposeNoPayloadOfAnEncryptedOverlay(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	testenv.Tools(t, "nft")
	m := newMesh(t, options{chained: true, outside: true}, 1, 1)
	other := m.nodes[0]
	home := m.nodes[1]
	server := home.addChainedPod(300).serveIdentify()
	friend := other.addChainedPod(301)
	foe := other.addChainedPod(302)
	m.learnRanges()
	connectByWireGuard(t, [2]*node{other, home})
	other.translateAsKubernetes(t, server, netip.MustParsePrefix("10.0.0.0/8"))

	deny := policy.Rule{Direction: policy.Ingress, Action: policy.Deny, Peers: byRole("foe")}
	server.enforceRoles(t, policy.Spec{Rules: []policy.Rule{deny}}, map[*pod]string{friend: "friend", foe: "foe"})
	nodePort := netip.AddrPortFrom(other.row.Address, 30080)
	route{friend, nodePort}.source(t)
	wantDenied(t, m, "an ingress rule", []route{{foe, nodePort}})

	const size = 1200
	before := other.tunnelBytes(t)
	route{friend, nodePort}.wantServed(t, size)
	if sent := other.tunnelBytes(t) - before; sent >= size {
		t.Errorf("%d bytes have taken the unencrypted tunnel", sent)
	}
}

// In one VPC, a peer's pod can leave out the alias, and with it the tunnel.
func TestRealIPsOfAPeerAreDeniedButNotAllowed(t *testing.T) {
	t.Parallel()
	opts := options{chained: true, numbered: true, outside: true}
	m := newMesh(t, opts, 1, 2)
	east := m.nodes[0]
	west := m.nodes[1]
	server := east.startPod(opts.inSubnet(20), 300).publish().serveIdentify()
	friend := west.startPod(opts.inSubnet(21), 301).publish()
	foe := west.startPod(opts.inSubnet(22), 302).publish().serveIdentify()
	machine := west.startPod(opts.inSubnet(23), 303) // East knows no pod there.
	roles := map[*pod]string{friend: "friend", foe: "foe"}

	for p := range map[*pod]bool{server: true, friend: true, foe: true, machine: true} {
		from := map[*node]*node{east: west, west: east}[p.node]
		from.ns.command(t, "ip", "route", "add", p.addr().String(), "via", p.node.row.Address.String())
	}
	to := func(from, server *pod) route { return route{from, netip.AddrPortFrom(server.addr(), 7080)} }
	to(foe, server).source(t)

	east.limit(t, west)
	east.dropsSYN(t, "a hidden pod", foe.ns, to(foe, server).to, datapath.DropScopeDestination)
	to(machine, server).source(t)
	east.limit(t, west, datapath.ExportPods(server.row.Identity))

	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		server.enforceRoles(t, policy.Spec{Rules: []policy.Rule{{Direction: d, Action: policy.Deny, Peers: byRole("foe")}}}, roles)
		denied := map[policy.Direction]route{policy.Ingress: to(foe, server), policy.Egress: to(server, foe)}[d]
		wantDenied(t, m, d.String(), []route{denied})
		to(friend, server).source(t)
	}

	server.enforceRoles(t, policy.Spec{
		Isolates: [2]bool{policy.Ingress: true}, Rules: []policy.Rule{{Direction: policy.Ingress, Peers: byRole("friend")}},
	}, roles)
	wantDenied(t, m, "an allow rule", []route{to(friend, server)})
}

// The backend's SYN-ACK arrives on a device without a link-layer header, as with Calico's IP-in-IP.
func TestEgressDenyRulesHoldBehindAnL3Overlay(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	testenv.Tools(t, "nft", "ip")
	m := newMesh(t, options{chained: true, outside: true}, 1, 1, 2)
	entry := m.nodes[0]
	home := m.nodes[1]
	peer := m.nodes[2]
	server := home.addChainedPod(300).serveIdentify()
	friend := peer.addChainedPod(301)
	foe := peer.addChainedPod(302)
	m.learnRanges()

	// As in Calico, each end has an address in its node's pod CIDR.
	ends := [2]netip.Addr{entry.inRange(200), home.inRange(200)}
	connectByVPN(t, [2]namespace{entry.ns, home.ns}, ends)
	for n, other := range map[*node]*node{entry: home, home: entry} {
		must(t, n.routes.Delete(t.Context(), n.tunnelTo(other)))
		n.ns.command(t, "ip", "route", "delete", n.row.PodCIDRs[0].String(), "dev", "vpn0")
		n.ns.command(t, "ip", "route", "add", other.row.PodCIDRs[0].String(), "dev", "vpn0")
		n.serveLinks(t)
	}
	entry.translateAsKubernetes(t, server, netip.MustParsePrefix("10.0.0.0/8"))

	denyEgressToServer(t, map[*pod]string{server: "server", friend: "friend", foe: "foe"})
	nodePort := netip.AddrPortFrom(entry.row.Address, 30080)
	route{friend, nodePort}.source(t)
	wantDenied(t, m, "an egress rule", []route{{foe, nodePort}})
}
