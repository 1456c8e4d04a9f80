package datapath_test

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// These tests do not join the node's cgroup, so no socket hook sees their sockets.
// That is how the datapath sees a sandboxed pod.

func (p *pod) client() externalHost { return externalHost{ns: p.ns, addr: p.addr()} }

// addAnyPod connects a pod in the mesh's mode.
func (n *node) addAnyPod(local uint16) *pod {
	if !n.mesh.options.chained {
		return n.addPod(local)
	}
	n.ns.do(n.mesh.t, func() {
		sysctl(n.mesh.t, "net/ipv4/ip_forward", "1")
		sysctl(n.mesh.t, "net/ipv6/conf/all/forwarding", "1")
	})
	return n.addChainedPod(local)
}

// openService creates a TCP and UDP Service at a port of the shop's address. The
// backends listen on port 7080. change may be nil.
func (n *node) openService(port uint16, change func(*lb.Frontend), backends ...netip.Addr) netip.AddrPort {
	t := n.mesh.t
	at := netip.AddrPortFrom(n.shop().Addr(), port)
	t.Helper()
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		f := shopFrontend(protocol, lb.AffinityNone)
		f.Address = at.Addr()
		f.Port = port
		if change != nil {
			change(&f)
		}
		f.ServicePort.Port = f.FrontendKey.String()
		must(t, n.dp.Frontends().Update(t.Context(), f))
		for _, a := range backends {
			must(t, n.dp.Targets().Update(t.Context(), n.targetAt(f.ServicePort, a)))
		}
	}
	return at
}

func (n *node) targetAt(port lb.PortKey, a netip.Addr) lb.Target {
	owner := n
	for _, other := range n.mesh.nodes {
		if other.row.PodCIDRs[0].Contains(a) {
			owner = other
		}
	}
	return lb.Target{
		Port: port, Address: a, Number: 7080, Cluster: owner.row.Cluster,
		ClusterID: uint8(owner.row.ClusterID), Local: owner.row.ClusterID == n.row.ClusterID,
	}
}

func (c externalHost) wantServed(t *testing.T, at netip.AddrPort, by, from netip.Addr) {
	t.Helper()
	for network, size := range map[string]int{"tcp": 1 << 20, "udp": 0} {
		got, conn := c.ask(t, network, at)
		if got.by != by || got.from.Addr() != from {
			t.Errorf("%s to %s: answered by %s, which saw %s; want %s and %s", network, at, got.by, got.from, by, from)
		}
		if size > 0 {
			exchange(t, conn, size)
		}
		conn.Close()
	}
}

func TestClusterIPsInPackets(t *testing.T) {
	t.Parallel()
	for name, opts := range variants(t, map[string]options{
		"IPv4": {}, "IPv6": allIPv6, "without flows": {noFlows: true, clsact: true}, "chained": {chained: true},
	}, "IPv4", "IPv6", "chained") {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, opts, 1, 2)
			n := m.nodes[0]
			p := n.addAnyPod(300).serveIdentify()
			local := n.addAnyPod(301).serveIdentify()
			remote := m.nodes[1].addAnyPod(301).serveIdentify()
			n.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(n.row.Address, 7080)) })
			c := p.client()
			for i, backend := range []netip.Addr{local.addr(), remote.addr(), n.row.Address} {
				c.wantServed(t, n.openService(uint16(80+i), nil, backend), backend, p.addr())
			}
			c.wantServed(t, n.openService(90, nil, p.addr()), p.addr(), n.shop().Addr())
			c.wantServed(t, netip.AddrPortFrom(remote.addr(), 7080), remote.addr(), p.addr())

			// The datagram needs three fragments.
			_, conn := c.ask(t, "udp", n.openService(91, nil, local.addr()))
			defer conn.Close()
			conn.Write(make([]byte, 4000))
			if _, err := readServedBy(conn); err != nil {
				t.Errorf("a fragmented datagram: %v", err)
			}
			if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
				t.Errorf("packets were dropped: %v", unwanted)
			}

			empty := n.openService(92, nil)
			if _, err := p.ns.dial(t, "tcp", empty); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("connecting without backends: %v, want connection refused", err)
			}
			conn = p.ns.mustDial(t, "udp", empty)
			conn.Write([]byte("?"))
			if _, err := readServedBy(conn); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("a datagram without backends: %v, want connection refused", err)
			}
		})
	}
}

// dialFrom connects from a port that other sockets may share.
func (p *pod) dialFrom(t *testing.T, port int, to netip.AddrPort) (conn net.Conn) {
	t.Helper()
	d := net.Dialer{Timeout: packetTimeout, LocalAddr: &net.TCPAddr{Port: port}, Control: reuseAddress}
	p.ns.do(t, func() {
		var err error
		conn, err = d.Dial("tcp", to.String())
		must(t, err)
	})
	if conn == nil {
		t.FailNow()
	}
	t.Cleanup(func() { conn.Close() })
	must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
	if _, err := readServedBy(conn); err != nil {
		t.Fatalf("%s: %v", to, err)
	}
	return conn
}

// Linux uses one source port for connections to different addresses.
func TestOnePortToOneBackendByThreeAddresses(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	p := n.addPod(300)
	backend := n.addPod(301).serveIdentify().addr()
	var conns []net.Conn
	for _, to := range []netip.AddrPort{
		n.openService(80, nil, backend), n.openService(81, nil, backend), netip.AddrPortFrom(backend, 7080),
	} {
		conns = append(conns, p.dialFrom(t, 40000, to))
	}
	// Neither an agent's restart nor the Service's deletion ends a connection.
	must(t, n.dp.Close())
	n.load()
	n.ns.do(t, func() { must(t, n.dp.Endpoints().Update(t.Context(), p.row)) })
	must(t, n.dp.Frontends().Delete(t.Context(), shopFrontend(l4.TCP, lb.AffinityNone)))
	for _, conn := range conns {
		exchange(t, conn, 1000)
	}
}

// The direct connection comes first, and the NAT table does not know it.
func TestDirectConnectionKeepsItsPort(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 2)
		n := m.nodes[0]
		other := m.nodes[1]
		p := n.addPod(300)
		local := n.addPod(301).serveIdentify()
		remote := other.addPod(301).serveIdentify()
		nodePorts := []netip.AddrPort{other.nodePort(), netip.AddrPortFrom(other.row.Address, other.nodePort().Port()+1)}
		for _, at := range nodePorts {
			other.openOutside(at, true, remote)
		}
		port := 40000
		check := func(backend *pod, frontends ...netip.AddrPort) {
			t.Helper()
			port++
			conns := []net.Conn{p.dialFrom(t, port, netip.AddrPortFrom(backend.addr(), 7080))}
			for _, at := range frontends {
				conns = append(conns, p.dialFrom(t, port, at))
			}
			for _, conn := range conns {
				exchange(t, conn, 10_000)
			}
		}
		check(local, n.openService(80, nil, local.addr()))
		check(remote, n.openService(81, nil, remote.addr()))
		check(remote, nodePorts...)
		for _, at := range nodePorts { // without a direct connection
			exchange(t, p.dialFrom(t, 50000, at), 10_000)
		}
		n.isolate(p.row, datapath.PolicyScope{}, policy.Pod, remote)
		other.isolate(remote.row, datapath.PolicyScope{}, policy.Pod, p)
		check(remote, n.openService(82, nil, remote.addr()))
	})
}

func TestPoliciesAndFlowsSeeTheBackendOfAPacket(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	p := n.addPod(300)
	friend := m.nodes[1].addPod(301).serveIdentify()
	stranger := n.addPod(302).serveIdentify()
	n.isolate(p.row, datapath.PolicyScope{}, policy.Pod, friend)
	allowed := n.openService(80, nil, friend.addr())
	_, conn := p.client().ask(t, "tcp", allowed)
	defer conn.Close()
	want := connection(conn, p.row.Identity, netip.AddrPortFrom(friend.addr(), 7080), friend.row.Identity)
	want.service = allowed
	n.allFlowEvents(t).expect(t, want, "allowed opened established closed")
	n.dropsSYN(t, "a denied backend", p.ns, n.openService(81, nil, stranger.addr()), datapath.DropPolicy)
}

// A backend with translations of its own once took its reply to a neighbor for one to itself.
func TestTranslatedClientServesANeighbor(t *testing.T) {
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	p := n.addPod(300).serveIdentify()
	backend := n.addPod(301).serveIdentify()
	n.isolate(backend.row, datapath.PolicyScope{}, policy.Pod, p)

	_, own := backend.client().ask(t, "tcp", n.openService(80, nil, p.addr()))
	defer own.Close()
	p.client().wantServed(t, n.openService(81, nil, backend.addr()), backend.addr(), p.addr())
}

// The pod's socket does not show who has opened the connection.
func TestTranslatedConnectionOutlivesTheFirstPolicy(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	p := n.addPod(300)
	backend := n.addPod(301).serveIdentify()
	_, conn := p.client().ask(t, "tcp", n.openService(80, nil, backend.addr()))
	defer conn.Close()
	spec := policy.Spec{}
	spec.Isolates[policy.Ingress] = true
	set := policy.Compile([]*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}},
		&policy.End{Kind: policy.Pod}, nil)
	n.ns.do(t, func() {
		kernel := n.dp.Policies()
		must(t, errors.Join(kernel.Open(), kernel.PutSet(set), kernel.Move(datapath.Subject{Endpoint: p.row, Set: set.ID})))
	})
	exchange(t, conn, 1000)
}

func TestPacketClientsLeaveADeadBackend(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	p := n.addPod(300)
	spare := n.addPod(301).serveIdentify()
	backend := m.nodes[1].addPod(301).serveIdentify()
	n.openShop(lb.AffinityRemote, spare, backend)
	_, stream := p.client().ask(t, "tcp", shop)
	defer stream.Close()
	exchange(t, stream, 64<<10)
	_, datagrams := p.client().ask(t, "udp", shop)
	defer datagrams.Close()

	m.nodes[1].unplug(t)
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		target := n.shopTarget(backend, protocol)
		target.Quarantined = true
		must(t, n.dp.Targets().Update(t.Context(), target))
	}
	n.ns.do(t, func() {
		if got, err := n.dp.ResetExternal(t.Context(), deadAt(shop, false, time.Now())); len(got) != 1 || err != nil {
			t.Errorf("reset %v, error %v; want one connection", got, err)
		}
	})
	if _, err := stream.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the client got %v, want a reset", err)
	}
	testenv.Eventually(t, "the UDP flow moves to the other backend", func() bool {
		must(t, datagrams.SetDeadline(time.Now().Add(100*time.Millisecond)))
		datagrams.Write([]byte("?"))
		got, _ := readServedBy(datagrams)
		return got.by == spare.addr()
	})
}

// A sidecar's kernel socket keeps the cluster IP, which netfilter in the pod then sees.
func TestSidecarsAreTranslatedInPackets(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	p := n.addPod(300)
	backend := n.addPod(301).serveIdentify()
	at := n.openService(80, nil, backend.addr())
	n.join()
	for _, sidecar := range []bool{true, false} {
		p.row.Sidecar, p.row.NetNS = sidecar, p.ns.path()
		n.ns.do(t, func() { must(t, n.dp.Endpoints().Update(t.Context(), p.row)) })
		_, conn := p.client().ask(t, "tcp", at)
		defer conn.Close()
		want := netip.AddrPortFrom(backend.addr(), 7080)
		if sidecar {
			want = at
		}
		if got := p.ns.connectedTo(t, conn); got != want {
			t.Errorf("with sidecar %t, the socket is connected to %s, want %s", sidecar, got, want)
		}
	}
}

func TestLocalRedirects(t *testing.T) {
	for _, sockets := range []bool{false, true} {
		t.Run(map[bool]string{false: "packets", true: "sockets"}[sockets], func(t *testing.T) {
			n := newMesh(t, options{}, 1).nodes[0]
			p := n.addPod(300)
			cache := n.addPod(301).serveIdentify()
			server := n.addPod(302).serveIdentify()
			if sockets {
				n.join()
			}
			at := n.openService(53, nil, server.addr())
			redirect := func(exempts bool, backends ...netip.Addr) {
				n.openService(53, func(f *lb.Frontend) {
					f.Redirect = true
					f.ExemptsBackends = exempts
				}, backends...)
			}
			redirect(false)
			p.client().wantServed(t, at, server.addr(), p.addr())
			redirect(false, cache.addr())
			p.client().wantServed(t, at, cache.addr(), p.addr())
			redirect(true, cache.addr())
			p.client().wantServed(t, at, cache.addr(), p.addr())
			cache.client().wantServed(t, at, server.addr(), cache.addr())
		})
	}
}

// The proxy gets connections to node ports and shadowed cluster IPs with the client's address.
func TestL7Targets(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 2)
		n := m.nodes[0]
		machine := newClient(t, m)
		p := n.addPod(300)
		backend := n.addPod(301).serve()
		abroad := m.nodes[1].addPod(300)
		n.openShop(lb.AffinityNone, backend)
		n.setFrontend(n.proxied(), n.l7Shop())
		for _, outside := range []bool{false, true} {
			f := n.outsideFrontend(n.nodePort(), l4.TCP, false)
			f.Outside, f.L7Target = outside, n.shop()
			must(t, n.dp.Frontends().Update(t.Context(), f))
		}
		check := func(proxied bool) {
			t.Helper()
			for _, c := range []externalHost{machine, p.client(), abroad.client()} {
				greeting := c.ns.ask(t, n.nodePort())
				if !proxied && greeting != backend.addr().String() {
					t.Errorf("without a proxy, %s gets %q", c.addr, greeting)
				} else if proxied {
					if at, from := seen(t, greeting); at != n.shop() || from.Addr() != c.addr {
						t.Errorf("the proxy sees %s → %s, want %s → %s", from, at, c.addr, n.shop())
					}
				}
			}
		}
		check(false)
		must(t, n.dp.Proxy().Set(n.listenL7()))
		check(true)
		n.join()
		if at, _ := seen(t, p.ns.ask(t, n.nodePort())); at != n.shop() {
			t.Errorf("a socket reaches the proxy at %s, want %s", at, n.shop())
		}
	})
}

func reuseAddress(_, _ string, c syscall.RawConn) (err error) {
	return errors.Join(c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	}), err)
}

// connectedTo returns a socket's real peer, which getpeername hides.
func (n namespace) connectedTo(t *testing.T, conn net.Conn) (peer netip.AddrPort) {
	t.Helper()
	n.do(t, func() {
		all, err := netlink.SocketDiagTCP(unix.AF_INET)
		must(t, err)
		for _, s := range all {
			if s.ID.SourcePort == addrPortOf(conn.LocalAddr()).Port() {
				a, _ := netip.AddrFromSlice(s.ID.Destination)
				peer = netip.AddrPortFrom(a.Unmap(), s.ID.DestinationPort)
			}
		}
	})
	return peer
}
