package datapath_test

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/policy"
	tunnelhost "causeway/tunnel/host"
)

const gatewayNodePort = 30443

// virtualIP is on the underlay's subnet, and belongs to no machine.
func (m *mesh) virtualIP() netip.AddrPort {
	return netip.AddrPortFrom(m.options.underlayAddress(200, 1), 80)
}

// serveGateway sets up a Gateway as an agent does, without a listener. It has
// virtualIP, a cluster IP and a node port.
func (n *node) serveGateway() (clusterIP netip.AddrPort, routes *tunnelhost.VirtualIPs) {
	t := n.mesh.t
	vip := n.mesh.virtualIP()
	t.Helper()
	clusterIP = netip.AddrPortFrom(n.shop().Addr().Next(), 80)
	paths := datapath.GatewayPaths{
		Virtual: map[netip.Addr]bool{vip.Addr(): true, clusterIP.Addr(): true},
		Ports: map[netip.AddrPort]bool{
			vip: true, clusterIP: true, netip.AddrPortFrom(netip.Addr{}, gatewayNodePort): true,
		},
	}
	routes, err := tunnelhost.NewVirtualIPs(n.proxied())
	must(t, errors.Join(err, n.dp.Gateway().Add(paths), routes.Add(paths.Virtual)))
	return clusterIP, routes
}

func (n namespace) refuses(t *testing.T, what string, to netip.AddrPort) {
	t.Helper()
	conn, err := n.dial(t, "tcp", to)
	if err == nil {
		conn.Close()
	}
	if !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("%s: connecting to %s gave %v, want it refused", what, to, err)
	}
}

func TestGatewaySeesDestinationAndClient(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		t.Parallel()
		m := newOutsideMesh(t, opts, 1, 1)
		n := m.nodes[0]
		vip := m.virtualIP()
		client := newClient(t, m)
		local := n.addPod(300)
		remote := m.nodes[1].addPod(301)
		client.route(t, vip.Addr(), n.row.Address)
		clusterIP, routes := n.serveGateway()
		nodePort := netip.AddrPortFrom(n.row.Address, gatewayNodePort)
		for _, port := range []uint16{22, 80} {
			n.ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(netip.IPv6Unspecified(), port)) })
		}
		client.ns.refuses(t, "without a listener", vip)
		if n.dp.Gateway().Listening() {
			t.Error("Listening is true before Set")
		}

		must(t, n.dp.Gateway().Set(n.listenL7()))
		n.restart()
		if !n.dp.Gateway().Listening() {
			t.Error("Listening is false after Set")
		}
		for _, c := range []struct {
			from namespace
			addr netip.Addr
			to   []netip.AddrPort
		}{
			{client.ns, client.addr, []netip.AddrPort{vip, nodePort}},
			{local.ns, local.addr(), []netip.AddrPort{vip, nodePort, clusterIP}},
			{remote.ns, remote.addr(), []netip.AddrPort{nodePort}},
			{n.ns, n.row.Address, []netip.AddrPort{vip, nodePort, clusterIP}},
		} {
			for _, to := range c.to {
				if at, from := seen(t, c.from.ask(t, to)); at != to || from.Addr() != c.addr {
					t.Errorf("%s connects to %s, but the gateway sees %s connect to %s", c.addr, to, from, at)
				}
			}
			if c.from != remote.ns {
				c.from.refuses(t, "the node's own port at a virtual IP", netip.AddrPortFrom(vip.Addr(), 22))
			}
		}
		client.ns.reach(t, netip.AddrPortFrom(n.row.Address, 80))
		client.ns.refuses(t, "a node port at a virtual IP", netip.AddrPortFrom(vip.Addr(), gatewayNodePort))

		n.openOutside(vip, false, local.serveIdentify())
		must(t, n.dp.Frontends().Delete(t.Context(), n.outsideFrontend(vip, l4.TCP, false)))
		if got, _ := client.ask(t, "udp", vip); got.by != local.addr() {
			t.Errorf("UDP on the Gateway's address and port is served by %s, want %s", got.by, local.addr())
		}
		seen(t, client.ns.ask(t, vip))

		must(t, errors.Join(routes.Retain(nil), n.dp.Gateway().Retain(datapath.GatewayPaths{})))
		client.ns.refuses(t, "a removed Gateway", nodePort)
	})
}

// dialAsGateway connects from source as the gateway proxy's user. It also tries
// to shed the identity by the one tag that it may change.
func (n *node) dialAsGateway(
	t *testing.T, source netip.Addr, to netip.AddrPort, timeout time.Duration,
) (conn net.Conn, err error) {
	d := net.Dialer{Timeout: timeout, LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(source, 0))}
	d.Control = func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) {
			must(t, unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1))
			must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, 0))
		})
	}
	n.ns.do(t, func() {
		// The raw system call changes only this thread.
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, routing.ProxyUID, routing.ProxyUID, 0); errno != 0 {
			err = errno
			return
		}
		defer unix.RawSyscall(unix.SYS_SETRESUID, 0, 0, 0)
		if conn, err = d.Dial("tcp", to.String()); err == nil {
			conn.SetDeadline(time.Now().Add(packetTimeout))
		}
	})
	return conn, err
}

// admit isolates a subject except for one kind of peer.
func (n *node) admit(subject identity.Endpoint, kind policy.Kind) {
	peers := []policy.Peer{{Kind: kind}}
	spec := policy.Spec{
		Isolates: [2]bool{true, true},
		Rules:    []policy.Rule{{Direction: policy.Egress, Peers: peers}, {Direction: policy.Ingress, Peers: peers}},
	}
	set := policy.Compile([]*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}},
		&policy.End{Kind: policy.Pod}, nil)
	t := n.mesh.t
	kernel := n.dp.Policies()
	index := policy.NewIndex(set.Peers)
	n.ns.do(t, func() {
		must(t, kernel.Open())
		must(t, kernel.PutSet(set))
		for number, kind := range map[identity.Number]policy.Kind{
			identity.Ingress: policy.Gateway, identity.World: policy.World, identity.RemoteNode: policy.RemoteNode,
		} {
			must(t, kernel.PutIdentity(number, index.Of(&policy.End{Kind: kind}), nil))
		}
		must(t, kernel.Move(datapath.Subject{Endpoint: subject, Set: set.ID, Scope: everywhere}))
		must(t, kernel.Attach(subject.IfIndex))
	})
}

// closeBeforeBackend has the gateway close a connection first, and the backend
// only once the gateway's socket is gone. The last ACK then has no owner.
func (n *node) closeBeforeBackend(t *testing.T, backend *pod, to netip.AddrPort) {
	t.Helper()
	var l net.Listener
	var err error
	backend.ns.do(t, func() { l, err = net.Listen("tcp", netip.AddrPortFrom(backend.addr(), to.Port()).String()) })
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := n.dialAsGateway(t, n.row.PodSide(), to, packetTimeout)
	if err != nil {
		t.Fatal(err)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	client.Close()
	testenv.Eventually(t, "the gateway's FIN is acknowledged", func() bool {
		return n.ns.hasSocket(t, netlink.TCP_FIN_WAIT2)
	})
	server.Close()
	testenv.Eventually(t, "the backend's FIN is acknowledged", func() bool {
		return !backend.ns.hasSocket(t, netlink.TCP_LAST_ACK)
	})
}

func TestGatewayConnectsAsIngress(t *testing.T) {
	for name, opts := range variants(t, map[string]options{
		"IPv4 with aliases": {sameRanges: true}, "IPv6": allIPv6, "chained": {chained: true},
	}, "IPv4 with aliases", "chained") {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMesh(t, opts, 1, 2)
			n := m.nodes[0]
			other := m.nodes[1]
			add := (*node).addPod
			if opts.chained {
				add = (*node).addChainedPod
			}
			local := add(n, 300)
			remote := add(other, 300)
			n.routeFromPodSide(other)
			other.routeFromPodSide(n)
			for _, backend := range []*pod{local, remote} {
				at := netip.AddrPortFrom(backend.addr(), 7080)
				backend.ns.do(t, func() { serveEcho(t, at) })
				to := local.aliasAddr(backend, at)
				backend.node.admit(backend.row, policy.Gateway)
				for _, source := range []netip.Addr{n.row.PodSide(), n.row.Address} {
					conn, err := n.dialAsGateway(t, source, to, packetTimeout)
					if err != nil {
						t.Fatalf("from %s to a backend that admits ingress: %v", source, err)
					}
					exchange(t, conn, 100_000)
					conn.Close()
				}
				n.closeBeforeBackend(t, backend, netip.AddrPortFrom(to.Addr(), 7081))
				if denied := backend.node.drops(datapath.DropPolicy); denied != 0 {
					t.Errorf("%d packets of allowed connections to %s were denied", denied, to)
				}

				// A node needs no rule to reach its own pods, so local shows that the gateway is not host.
				backend.node.admit(backend.row, policy.RemoteNode)
				testenv.Eventually(t, "the gateway is denied", func() bool {
					if conn, err := n.dialAsGateway(t, n.row.Address, to, 50*time.Millisecond); err == nil {
						conn.Close()
						t.Fatalf("the gateway reaches %s, which admits only nodes", to)
					}
					return backend.node.drops(datapath.DropPolicy) > 0
				})
			}
		})
	}
}

// routeFromPodSide connects the node's pod-side address with another node.
func (n *node) routeFromPodSide(other *node) {
	t := n.mesh.t
	row := n.tunnelTo(other)
	must(t, n.dp.Tunnels().Update(t.Context(), row))
	must(t, n.routes.Update(t.Context(), row))
	pods := other.podRange()
	pods.Prefix = row.PodCIDRs[0]
	must(t, n.dp.Addresses().Update(t.Context(), pods))
	n.ns.do(t, func() {
		locals, err := tunnelhost.NewLocalAddresses(n.row.Address, n.row.PodSides())
		must(t, err)
		if err == nil {
			locals.Close()
		}
	})
}

// The pods' proxy would forward the gateway's connections as the node's.
func TestGatewayBypassesThePodsProxy(t *testing.T) {
	n, _, backend, _ := newShop(t)
	locals := n.proxied()
	n.openShop(lb.AffinityNone, backend)
	n.setFrontend(locals, n.l7Shop())
	must(t, n.dp.Proxy().Set(n.listenL7()))
	proxied := n.ns.ask(t, n.shop())
	seen(t, proxied)
	conn, err := n.dialAsGateway(t, n.row.PodSide(), n.shop(), packetTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if got, _ := io.ReadAll(conn); string(got) != backend.row.Address.String() {
		t.Errorf("the gateway's connection got %q, want the backend's response", got)
	}
}

func TestPoliciesCoverGatewayAddresses(t *testing.T) {
	t.Parallel()
	m := newOutsideMesh(t, options{}, 1)
	n := m.nodes[0]
	vip := m.virtualIP()
	client := newClient(t, m)
	pod := n.addPod(300)
	client.route(t, vip.Addr(), n.row.Address)
	clusterIP, _ := n.serveGateway()
	must(t, n.dp.Gateway().Set(n.listenL7()))

	n.admit(pod.row, policy.World)
	n.dropsSYN(t, "egress to world", pod.ns, vip, datapath.DropPolicy)
	n.admit(pod.row, policy.Gateway)
	seen(t, pod.ns.ask(t, vip))
	seen(t, pod.ns.ask(t, clusterIP))

	host := identity.Endpoint{IfIndex: datapath.NodeLink, Identity: identity.Host}
	n.admit(host, policy.RemoteNode)
	n.dropsSYN(t, "host firewall", client.ns, vip, datapath.DropPolicy)
	n.dropsSYN(t, "host firewall", client.ns, netip.AddrPortFrom(n.row.Address, gatewayNodePort), datapath.DropPolicy)
	n.admit(host, policy.World)
	seen(t, client.ns.ask(t, vip))
}

// In chained mode the primary plugin carries packets between the cluster's nodes.
func TestChainedGatewayOfAnotherNodeIsIngress(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{chained: true}, 1, 1)
	n := m.nodes[0]
	other := m.nodes[1]
	n.addChainedPod(300)
	backend := other.addChainedPod(301)
	m.learnRanges()
	for from, to := range map[*node]*node{n: other, other: n} {
		from.ns.do(t, func() { routeOnUnderlay(t, to.row.PodCIDRs[0], to.row.Address) })
	}
	at := netip.AddrPortFrom(backend.addr(), 7080)
	backend.ns.do(t, func() { serveEcho(t, at) })
	must(t, other.dp.Gateway().Add(datapath.GatewayPaths{Sources: map[netip.Addr]bool{n.row.PodSide(): true}}))
	other.admit(backend.row, policy.Gateway)
	conn, err := n.dialAsGateway(t, n.row.PodSide(), at, packetTimeout)
	if err != nil {
		t.Fatal(err)
	}
	exchange(t, conn, 100_000)
	conn.Close()
	other.dropsSYN(t, "another process of the gateway's node", n.ns, at, datapath.DropPolicy)
}

func TestListeningPorts(t *testing.T) {
	n := newMesh(t, options{bare: true}, 1).nodes[0]
	n.ns.do(t, func() {
		for _, at := range []string{"0.0.0.0:22", "[::]:80", n.row.Address.String() +
			":443", "127.0.0.1:8080", "[::1]:8081"} {
			l, err := net.Listen("tcp", at)
			must(t, err)
			if err == nil {
				defer l.Close()
			}
		}
		if ports, err := datapath.ListeningPorts(); err != nil || len(ports) != 3 || !ports[22] ||
			!ports[80] || !ports[443] {
			t.Errorf("got %v, %v; want 22, 80 and 443", ports, err)
		}
	})
}

func routeOnUnderlay(t *testing.T, to netip.Prefix, via netip.Addr) {
	must(t, netlink.RouteAdd(&netlink.Route{Dst: ipNet(to), Gw: via.AsSlice()}))
}

// hasSocket reports whether a TCP socket is in a state.
func (n namespace) hasSocket(t *testing.T, state uint8) (found bool) {
	n.do(t, func() {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := netlink.SocketDiagTCP(family)
			must(t, err)
			found = found || slices.ContainsFunc(sockets, func(s *netlink.Socket) bool { return s.State == state })
		}
	})
	return found
}
