package datapath_test

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/policy"
	tunnelhost "causeway/tunnel/host"
)

// A sink is a UDP server that replies only on request.
type sink struct {
	*net.UDPConn
	arrivals chan arrival
}

type arrival struct {
	text []byte
	from netip.AddrPort
}

func newSink(t *testing.T, ns namespace, at netip.AddrPort) *sink {
	s := &sink{arrivals: make(chan arrival, 1024)}
	var err error
	ns.do(t, func() { s.UDPConn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at)) })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })

	go func() {
		for {
			text := make([]byte, 8192)
			size, from, err := s.ReadFromUDPAddrPort(text)
			if err != nil {
				return
			}
			s.arrivals <- arrival{text[:size], from}
		}
	}()
	return s
}

// want expects a text to be the next that arrives, and returns its source.
func (s *sink) want(t *testing.T, r route, text []byte) netip.AddrPort {
	t.Helper()
	select {
	case got := <-s.arrivals:
		if !bytes.Equal(got.text, text) {
			t.Fatalf("the server got %d bytes of %.8q, want %d of %.8q from %s", len(got.text), got.text, len(text), text, r)
		}
		return got.from
	case <-time.After(30 * time.Second):
		t.Fatalf("%d allowed bytes from %s have not arrived", len(text), r)
		return netip.AddrPort{}
	}
}

// wantDelivered expects each datagram of a burst to arrive, and the client to get only the server's reply.
func (s *sink) wantDelivered(t *testing.T, r route, size int) {
	t.Helper()
	conn, err := r.from.ns.dial(t, "udp", r.to)
	must(t, err)
	defer conn.Close()

	const burst = 3
	text := bytes.Repeat([]byte("a"), size)
	for range burst {
		_, err = conn.Write(text)
		must(t, err)
	}
	var client netip.AddrPort
	for range burst {
		client = s.want(t, r, text)
	}

	_, err = s.WriteToUDPAddrPort([]byte("reply"), client)
	must(t, err)
	must(t, conn.SetReadDeadline(time.Now().Add(30*time.Second)))
	got := make([]byte, 8)
	if size, err := conn.Read(got); string(got[:size]) != "reply" {
		t.Errorf("the reply on the route from %s is %q (%v)", r, got[:size], err)
	}
}

// wantDropped expects the client's node to drop a packet for a policy, and no datagram to arrive.
func (s *sink) wantDropped(t *testing.T, r route, send func()) {
	t.Helper()
	before := r.from.node.drops(datapath.DropPolicy)
	send()
	testenv.Eventually(t, fmt.Sprintf("a datagram from %s is dropped", r), func() bool {
		return len(s.arrivals) > 0 || r.from.node.drops(datapath.DropPolicy) > before
	})

	if len(s.arrivals) > 0 {
		t.Errorf("%d denied bytes from %s have arrived", len((<-s.arrivals).text), r)
	}
}

// checkOneWay sends datagrams of a size along the routes of friends and foes.
func (s *sink) checkOneWay(t *testing.T, routes map[string][]route, size int) {
	t.Helper()
	for i, r := range routes["foe"] {
		s.wantDropped(t, r, func() { r.send(t, size).Close() })

		// This also finds a denied datagram that arrives late.
		s.wantDelivered(t, routes["friend"][i], size)
	}
}

func TestEgressDenyRulesStopOneWayDatagramsThroughNetfilter(t *testing.T) {
	t.Parallel()
	testOneWayDatagrams(t, options{}, false)
}

func TestEgressDenyRulesStopOneWayDatagramsInEveryVariant(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) { testOneWayDatagrams(t, opts, true) })
}

func testOneWayDatagrams(t *testing.T, opts options, ipMasq bool) {
	server, roles, routes := netfilterRoutes(t, opts, ipMasq)
	s := newSink(t, server.ns, netip.AddrPortFrom(server.addr(), 7080))
	allowAll := policy.Rule{Direction: policy.Egress, Peers: []policy.Peer{{Any: true}}}
	for client, role := range roles {
		if role == "foe" {
			client.enforceRoles(t, policy.Spec{Rules: []policy.Rule{allowAll}}, roles)
		}

		// These clients would lose a large datagram to learn the tunnel's MTU, whatever their rules.
		if role != "server" && (client.addr().Is6() || client.node.row.ClusterID != server.node.row.ClusterID) {
			client.ns.command(t, "ip", "link", "set", "eth0", "mtu", "1280")
		}
	}

	// These flows have had a reply before the rule exists.
	older := map[route]net.Conn{}
	sources := map[route]netip.AddrPort{}
	for _, r := range routes["foe"] {
		older[r] = r.send(t, 1)
		defer older[r].Close()
		sources[r] = s.want(t, r, []byte{0})

		_, err := s.WriteToUDPAddrPort([]byte("reply"), sources[r])
		must(t, err)
		must(t, older[r].SetReadDeadline(time.Now().Add(30*time.Second)))
		_, err = older[r].Read(make([]byte, 8))
		must(t, err)
	}

	denyEgressToServer(t, roles)
	s.checkOneWay(t, routes, 101)
	s.checkOneWay(t, routes, 1472)
	s.checkOneWay(t, routes, 4000)

	// An older flow ends with its next reply.
	for r, conn := range older {
		s.wantDropped(t, r, func() { s.WriteToUDPAddrPort([]byte("reply"), sources[r]) })
		s.wantDropped(t, r, func() { conn.Write([]byte("d")) })
	}

	// Nothing turns a datagram for a node's own server around.
	at := netip.AddrPortFrom(server.node.row.Address, 7090)
	host := newSink(t, server.node.ns, at)
	for client, role := range roles {
		if role == "foe" && client.node.row.ClusterID == server.node.row.ClusterID {
			host.wantDelivered(t, route{client, at}, 101)
		}
	}
}

// Here a datagram turns around on a device without a link-layer header.
func TestEgressDenyRulesStopOneWayDatagramsBesideAnOverlay(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	testenv.Tools(t, "nft")
	m := newMesh(t, options{chained: true, outside: true}, 1, 1)
	other := m.nodes[0]
	home := m.nodes[1]
	server := home.addChainedPod(300)
	friend := other.addChainedPod(301)
	foe := other.addChainedPod(302)
	m.learnRanges()
	connectByWireGuard(t, [2]*node{other, home})
	other.translateAsKubernetes(t, server, netip.MustParsePrefix("10.0.0.0/8"))

	denyEgressToServer(t, map[*pod]string{server: "server", friend: "friend", foe: "foe"})
	nodePort := netip.AddrPortFrom(other.row.Address, 30080)
	s := newSink(t, server.ns, netip.AddrPortFrom(server.addr(), 7080))
	s.checkOneWay(t, map[string][]route{"friend": {{friend, nodePort}}, "foe": {{foe, nodePort}}}, 101)
}

// Some plugins masquerade nothing between nodes. A released datagram then brings no note.
func TestEgressDenyRulesStopOneWayDatagramsThatKeepTheirSource(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	testenv.Tools(t, "nft")
	m := newMesh(t, options{chained: true, outside: true}, 1, 1)
	other := m.nodes[0]
	home := m.nodes[1]
	server := home.addChainedPod(300)
	friend := other.addChainedPod(301)
	foe := other.addChainedPod(302)
	m.learnRanges()
	m.routeAsPlugin(other, home)
	for _, n := range m.nodes {
		n.translateAsKubernetes(t, server, netip.MustParsePrefix("0.0.0.0/0"))
		n.ns.do(t, func() { must(t, tunnelhost.PrepareForProxies(n.device, false)) })
	}

	routes := map[string][]route{}
	for _, port := range []uint16{80, 30080} {
		to := netip.AddrPortFrom(home.row.Address, port)
		routes["friend"] = append(routes["friend"], route{friend, to})
		routes["foe"] = append(routes["foe"], route{foe, to})
	}

	denyEgressToServer(t, map[*pod]string{server: "server", friend: "friend", foe: "foe"})
	s := newSink(t, server.ns, netip.AddrPortFrom(server.addr(), 7080))
	s.checkOneWay(t, routes, 101)
	s.checkOneWay(t, routes, 4000)
}

// A full-size datagram exceeds the MTU of an encrypted tunnel, also on its way back.
func TestEgressDenyRulesStopOneWayDatagramsInAnEncryptedMesh(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	testenv.Tools(t, "nft")
	m := newEncryptedMeshWith(t, options{chained: true, outside: true}, 1, 1, 2)
	other := m.nodes[0]
	home := m.nodes[1]
	for _, n := range m.nodes {
		n.addChainedPod(299) // Its address is a tunnel address in this mesh.
	}

	server := home.addChainedPod(300)
	roles := map[*pod]string{server: "server"}
	routes := map[string][]route{}
	for _, n := range []*node{other, m.nodes[2]} {
		for i, role := range []string{"friend", "foe"} {
			client := n.addChainedPod(301 + uint16(i))
			roles[client] = role
			for _, entry := range []*node{other, home} {
				routes[role] = append(routes[role], route{client, netip.AddrPortFrom(entry.row.Address, 30080)})
			}
		}
	}

	m.learnRanges()
	m.routeAsPlugin(other, home)
	for n, neighbor := range map[*node]*node{other: home, home: other} {
		must(t, n.routes.Delete(t.Context(), n.tunnelTo(neighbor)))
		n.intercept(t, neighbor)
		n.translateAsKubernetes(t, server, netip.MustParsePrefix("0.0.0.0/0"))
	}

	denyEgressToServer(t, roles)
	s := newSink(t, server.ns, netip.AddrPortFrom(server.addr(), 7080))
	s.checkOneWay(t, routes, 101)
	s.checkOneWay(t, routes, 1472)
}

// A node whose IP is on lo masquerades with its uplink's, which the other nodes do not know.
func TestEgressDenyRulesStopOneWayDatagramsFromANodesSecondAddress(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	testenv.Tools(t, "nft")
	m := newMesh(t, options{chained: true, outside: true}, 1, 1)
	other := m.nodes[0]
	home := m.nodes[1]
	server := home.addChainedPod(300)
	friend := other.addChainedPod(301)
	foe := other.addChainedPod(302)
	m.learnRanges()
	m.routeAsPlugin(other, home)
	home.translateAsKubernetes(t, server, netip.MustParsePrefix("0.0.0.0/0"))
	for _, n := range m.nodes {
		n.ns.do(t, func() { must(t, tunnelhost.PrepareForProxies(n.device, false)) })
	}

	second := m.options.underlayAddress(1, 100)
	other.ns.command(t, "ip", "address", "add", second.String()+"/16", "dev", "eth0")
	other.ns.do(t, func() {
		_, err := other.dp.ServeLinks()
		must(t, err)
	})
	other.ns.command(t, "nft", fmt.Sprintf(`table ip plugin {
		chain out { type nat hook postrouting priority srcnat; ip saddr %s snat to %s; }; }`, other.row.PodCIDRs[0], second))

	denyEgressToServer(t, map[*pod]string{server: "server", friend: "friend", foe: "foe"})
	s := newSink(t, server.ns, netip.AddrPortFrom(server.addr(), 7080))
	for _, port := range []uint16{80, 30080} {
		to := netip.AddrPortFrom(home.row.Address, port)
		s.checkOneWay(t, map[string][]route{"friend": {{friend, to}}, "foe": {{foe, to}}}, 101)
	}
}
