package datapath_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/policy"
	tunnelvxlan "causeway/tunnel/vxlan"
)

// serversBed has a pod in west, and two servers on east's node. The network blocks one of them.
type serversBed struct {
	east, west       *node
	client           *pod
	allowed, blocked netip.AddrPort
}

func newServersBed(t *testing.T, m *mesh, client *pod) serversBed {
	t.Helper()
	testenv.Tools(t, "nft")
	b := serversBed{east: m.nodes[0], west: m.nodes[1], client: client}
	b.allowed = netip.AddrPortFrom(b.east.row.Address, 7002)
	b.blocked = netip.AddrPortFrom(b.east.row.Address, 10250)
	b.east.ns.do(t, func() {
		serveIdentifyOn(t, b.allowed)
		serveIdentifyOn(t, b.blocked)
	})

	// Port 9 has no server, so a client of the blocked port is refused at once.
	b.east.ns.command(t, "nft", `table inet network { chain in { type nat hook prerouting priority dstnat;
		iifname eth0 meta l4proto { tcp, udp } th dport 10250 redirect to :9; }; }`)
	b.west.ns.command(t, "nft", `table inet pods { chain out { type nat hook postrouting priority srcnat;
		oifname eth0 meta iif != 0 masquerade; }; }`)
	b.west.ns.do(t, func() { sysctl(t, "net/ipv6/conf/all/forwarding", "1") })
	return b
}

// wantAsWithoutMesh expects the network to decide.
func (b serversBed) wantAsWithoutMesh(t *testing.T, when string) {
	t.Helper()
	b.client.wantSource(t, when+": a server of the node", b.allowed, b.west.row.Address)

	for _, network := range outsideVariants {
		conn, err := b.client.ns.dial(t, network, b.blocked)
		if err == nil {
			conn.Write([]byte("?"))
			_, err = readServedBy(conn)
			conn.Close()
		}
		if !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("%s: %s to the blocked port: %v, want the network's refusal", when, network, err)
		}
	}
}

// wantDatagram expects the first datagram of a flow to arrive.
func (b serversBed) wantDatagram(t *testing.T, size int) {
	t.Helper()
	conn := b.client.ns.mustDial(t, "udp", b.allowed)
	defer conn.Close()
	for range 2 {
		conn.Write(make([]byte, size))
		if seen, err := readServedBy(conn); err != nil || seen.from.Addr() != b.west.row.Address {
			t.Errorf("a datagram of %d bytes: the server sees %s: %v", size, seen.from, err)
		}
	}
}

func (n namespace) wantPing(t *testing.T, to netip.Addr, size int) {
	t.Helper()
	network := "ip4:icmp"
	request := byte(8)
	reply := byte(0)
	message := make([]byte, size)
	message[2], message[3] = ^request, 0xff // the checksum, which Linux computes only for IPv6
	if to.Is6() {
		network = "ip6:ipv6-icmp"
		request = 128
		reply = 129
	}
	message[0] = request

	var conn *net.IPConn
	var err error
	n.do(t, func() { conn, err = net.DialIP(network, nil, &net.IPAddr{IP: to.AsSlice()}) })
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))

	for range 2 {
		_, err = conn.Write(message)
		got := []byte{request}
		for err == nil && got[0] != reply {
			got = make([]byte, 65536)
			_, _, err = conn.ReadFrom(got)
		}
		if err != nil {
			t.Fatalf("a ping of %d bytes to %s: %v", size, to, err)
		}
	}
}

func (b serversBed) enforceOnHost(rules ...policy.Rule) {
	row := identity.Endpoint{Address: b.east.row.Address, IfIndex: datapath.NodeLink, Identity: identity.Host}
	(&pod{node: b.east, ns: b.east.ns, row: row}).enforce(policy.Ingress, rules...)
}

// relearn changes east's row for west's node.
func (b serversBed) relearn(t *testing.T, change func(*identity.Tunnel)) {
	t.Helper()
	row := b.east.tunnelTo(b.west)
	change(&row)
	must(t, b.east.dp.Tunnels().Update(t.Context(), row))
}

func testServersOfANode(t *testing.T, opts options, inBPF bool) {
	opts.outside = true
	m := newMesh(t, opts, 1, 2)
	if inBPF {
		m.nodes[1].config.Masquerade = &datapath.Masquerade{}
		m.nodes[1].restart()
	}
	b := newServersBed(t, m, m.nodes[1].addAnyPod(300))
	clientIP := b.east.aliasesOf(b.west).Local(b.client.addr())

	// The connection begins while west does not know that the address is a peer's.
	must(t, b.west.dp.Addresses().Delete(t.Context(), b.east.address()))
	_, older := externalHost{ns: b.client.ns}.ask(t, "tcp", b.allowed)
	defer older.Close()
	must(t, b.west.dp.Addresses().Update(t.Context(), b.east.address()))
	exchange(t, older, 1000)

	b.wantAsWithoutMesh(t, "by default")
	b.wantDatagram(t, 1200)

	// The host reaches the pod.
	b.client.echoAt(t, 7001)
	b.east.ns.reach(t, netip.AddrPortFrom(clientIP, 7001))
	b.east.ns.wantPing(t, clientIP, 100)

	if !opts.chained { // The pod's MTU is then larger than an unencrypted tunnel's.
		b.east.ns.wantPing(t, clientIP, 4000)
		b.wantDatagram(t, 5000)
		b.east.ns.command(t, "nft", fmt.Sprintf(`table inet tunnel_pings { chain in { type filter hook input priority 0;
			iifname %s meta l4proto { icmp, icmpv6 } drop; }; }`, tunnelvxlan.DefaultName))
		b.client.ns.wantPing(t, b.east.row.Address, 100)
		if clientIP.Is4() { // No router fragments an IPv6 reply for the pod's smaller MTU.
			b.client.ns.wantPing(t, b.east.row.Address, 4000)
		}
	}

	must(t, b.east.dp.Scopes().SetOpenPorts(exportSet(exportPort(b.blocked.Port())...), true))
	b.client.wantSource(t, "a shared backend", b.blocked, clientIP)
	must(t, b.east.dp.Scopes().SetOpenPorts(nil, true))

	b.relearn(t, func(row *identity.Tunnel) { row.Exempt06 = true })
	b.client.wantSource(t, "a client of the previous release", b.blocked, clientIP)
	_, older = externalHost{ns: b.client.ns}.ask(t, "tcp", b.blocked)
	defer older.Close()
	b.relearn(t, func(*identity.Tunnel) {})
	exchange(t, older, 1000)

	b.east.limit(t, b.west)
	b.wantAsWithoutMesh(t, "under a scope")
	must(t, b.east.dp.Scopes().Lift(b.west.row.ClusterID))
	b.west.limit(t, b.east)
	b.wantAsWithoutMesh(t, "from a hidden pod")
	must(t, b.west.dp.Scopes().Lift(b.east.row.ClusterID))

	b.enforceOnHost(allowCIDR(single(b.west.row.Address))...)
	b.wantAsWithoutMesh(t, "with a rule for the node")
	b.enforceOnHost(policy.Rule{Peers: []policy.Peer{{Any: true}}})
	b.wantAsWithoutMesh(t, "with a rule for everyone")
	b.enforceOnHost(policy.Rule{Peers: []policy.Peer{{Kind: policy.RemoteNode}}})
	b.east.dropsSYN(t, "a pod, with a rule for nodes", b.client.ns, b.allowed, datapath.DropPolicy)
	b.enforceOnHost(allowCIDR(single(clientIP))...)
	b.client.wantSource(t, "a server with a rule for the pod", b.blocked, clientIP)
	b.enforceOnHost(policy.Rule{Peers: []policy.Peer{{Any: true}}},
		policy.Rule{Action: policy.Deny, Peers: []policy.Peer{{Block: single(clientIP)}}})
	b.east.dropsSYN(t, "a pod that is denied", b.client.ns, b.allowed, datapath.DropPolicy)
}

func TestServersOfANodeStayBehindTheNetwork(t *testing.T) {
	t.Parallel()
	testServersOfANode(t, options{}, false)
}

func TestServersOfANodeInEveryMode(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Run("IPv6", func(t *testing.T) { testServersOfANode(t, allIPv6, false) })
	t.Run("chained", func(t *testing.T) { testServersOfANode(t, options{chained: true}, false) })
	t.Run("aliases", func(t *testing.T) { testServersOfANode(t, options{sameRanges: true}, false) })
	t.Run("BPF masquerading", func(t *testing.T) { testServersOfANode(t, options{}, true) })
}

func TestLargeDatagramsToAServerOfANode(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newEncryptedMeshWith(t, options{}, 1, 2)
	b := newServersBed(t, m, m.nodes[1].addPod(300))
	b.wantAsWithoutMesh(t, "in WireGuard")

	// The tunnel is narrower than the pod's link, as in chained mode.
	for _, pair := range [][2]*node{{b.east, b.west}, {b.west, b.east}} {
		row := pair[0].encryptedTo(pair[1], 0, 0)
		row.MTU = 1000
		must(t, pair[0].dp.Tunnels().Update(t.Context(), row))
	}
	b.wantDatagram(t, 1200)
	b.wantDatagram(t, 5000)
}

func TestPodsRoutedByAddressAtARealNodeIP(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{numbered: true}, 1, 2)
	east := m.nodes[0]
	west := m.nodes[1]
	east.config.NoTransit = true
	east.restart()
	b := newServersBed(t, m, west.startPod(m.options.inSubnet(20), 300).publish())
	server := east.startPod(m.options.inSubnet(21), 300).publish().serveIdentify()
	hostPort := server.mapHostPort()
	_, older := externalHost{ns: b.client.ns}.ask(t, "tcp", hostPort)
	defer older.Close()

	for _, pair := range [][2]*node{{east, west}, {west, east}} {
		row := pair[0].numberedTunnelTo(pair[1])
		row.AtAddress = true
		must(t, pair[0].dp.Tunnels().Update(t.Context(), row))
	}
	exchange(t, older, 1000)
	b.wantAsWithoutMesh(t, "at the real IP")

	east.ns.command(t, "nft", `table inet closed { chain in { type filter hook prerouting priority raw;
		iifname eth0 meta l4proto { tcp, udp } th dport 80 drop; }; }`)
	b.client.wantSource(t, "a host port, through the tunnel", hostPort, west.row.Address)

	alias := west.numberedTunnelTo(east)
	atAlias := netip.AddrPortFrom(alias.AddressAliases()[0].Local.Addr(), b.allowed.Port())
	west.dropsSYN(t, "a server at the alias", b.client.ns, atAlias, datapath.DropHostClosed)
}

// The address map has the stand-in of a node behind NAT, as it has this one's address.
func TestServersOfANodeBehindNAT(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{outside: true}, 1, 2)
	b := newServersBed(t, m, m.nodes[1].addPod(300))
	b.relearn(t, func(row *identity.Tunnel) {
		row.Path = identity.PathPublic
		row.AddressAliased = true
		row.RealAddress = row.Address
	})

	b.east.dropsSYN(t, "a server", b.client.ns, b.allowed, datapath.DropHostClosed)
	b.client.ns.wantPing(t, b.east.row.Address, 100)
	b.east.ns.reach(t, b.client.echoAt(t, 7001))

	b.enforceOnHost(allowCIDR(single(b.west.row.Address))...)
	b.east.dropsSYN(t, "a server with a rule for others", b.client.ns, b.allowed, datapath.DropHostClosed)
	b.enforceOnHost(policy.Rule{Peers: []policy.Peer{{Any: true}}})
	b.client.wantSource(t, "a server that a host policy opens", b.allowed, b.client.addr())
}

// kube-proxy may serve a new node port before the agent has listed it.
func TestUnlistedNodePortIsNotReturned(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{chained: true}, 1, 2)
	b := newServersBed(t, m, m.nodes[1].addAnyPod(300))
	nodePort := netip.AddrPortFrom(b.east.row.Address, 30555)
	server := netip.AddrPortFrom(b.east.row.Address, 30556)
	b.east.ns.do(t, func() { serveIdentifyOn(t, server) })
	b.east.ns.command(t, "nft", fmt.Sprintf(`table ip proxy { chain in { type nat hook prerouting priority dstnat;
		meta l4proto { tcp, udp } th dport %d dnat to %s; }; }`, nodePort.Port(), b.allowed))

	b.client.wantSource(t, "a node port", nodePort, b.client.addr())
	b.client.wantSource(t, "a server in their range", server, b.west.row.Address)

	b.east.limit(t, b.west)
	b.east.dropsSYN(t, "a node port, under a scope", b.client.ns, nodePort, datapath.DropScopeDestination)
}

// Netfilter finds a node port behind an extension header, where the programs see none.
func TestPacketWithHiddenPortsIsNotReturned(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, allIPv6, 1, 2)
	b := newServersBed(t, m, m.nodes[1].addAnyPod(300))
	conn := b.client.ns.mustDial(t, "udp", b.allowed).(*net.UDPConn)
	defer conn.Close()

	padding := string([]byte{0, 0, 1, 4, 0, 0, 0, 0})
	raw, err := conn.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) {
		err = unix.SetsockoptString(int(fd), unix.IPPROTO_IPV6, unix.IPV6_DSTOPTS, padding)
	}))
	must(t, err)

	testenv.Eventually(t, "the datagram is dropped", func() bool {
		conn.Write([]byte("?"))
		return b.east.drops(datapath.DropHostClosed) > 0
	})
}

func TestPeerCannotReturnAHiddenPodsPacket(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	far := m.nodes[1]
	hidden := n.addPod(300)
	device := n.farWireGuard(far)
	n.limit(t, far)

	const returnedVNI = 254
	device.write(t, tunneledSYN{
		from: far.row.TunnelAddress(0), to: n.row.TunnelAddress(0), identity: returnedVNI,
		src: far.row.Address, dst: netip.AddrPortFrom(hidden.addr(), 7001), port: 40000,
	}.inVXLAN())
	testenv.Eventually(t, "the packet is dropped", func() bool { return n.drops(datapath.DropHostClosed) > 0 })
}

func TestUnprovenNodeIPIsClosed(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	for name, opts := range map[string]options{"cni": {}, "chained": {chained: true}, "IPv6": allIPv6} {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, opts, 1, 2)
			b := newServersBed(t, m, m.nodes[1].addAnyPod(300))
			server := b.east.addAnyPod(301).echoAt(t, 7001)
			row := b.west.tunnelTo(b.east)
			row.Unproven = true
			must(t, b.west.dp.Tunnels().Update(t.Context(), row))

			b.west.dropsSYN(t, "to the node's IP", b.client.ns, b.allowed, datapath.DropUnprovenNode)
			b.west.dropsSYN(t, "from the node's IP", b.east.ns, b.client.echoAt(t, 7001), datapath.DropUnprovenNode)
			b.client.ns.reach(t, server)
		})
	}
}

// The next agent must not take an unproven IP for one that has worked.
func TestOnlyTunneledNodeIPsAreInherited(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	far := m.nodes[1]
	want := func(what string, row identity.Tunnel, inherited bool) {
		t.Helper()
		must(t, n.dp.Tunnels().Update(t.Context(), row))
		ips, err := n.dp.EncryptedNodeIPs()
		must(t, err)
		if got := ips[far.row.Address] == far.row.ClusterID; got != inherited {
			t.Errorf("%s: inherited is %v", what, got)
		}
	}

	want("unencrypted", n.tunnelTo(far), false)
	row := n.encryptedTo(far, 0, 0)
	want("encrypted", row, true)
	row.Unproven = true
	want("unproven", row, false)
}
