package datapath_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	tunnelhost "causeway/tunnel/host"
)

// proxied prepares the node for an L7 proxy as an agent does, with addresses,
// routes and blackholes.
func (n *node) proxied() *tunnelhost.LocalAddresses {
	t := n.mesh.t
	t.Helper()
	ctx := context.Background()
	var local *tunnelhost.LocalAddresses
	n.ns.do(t, func() {
		var err error
		local, err = tunnelhost.NewLocalAddresses(n.row.Address, n.row.PodSides())
		must(t, err)
	})
	if t.Failed() {
		t.FailNow()
	}
	t.Cleanup(func() { local.Close() })
	for _, owner := range n.mesh.nodes {
		row := owner.podRange()
		for _, row.Prefix = range owner.row.PodCIDRs {
			must(t, n.dp.Addresses().Update(ctx, row))
		}
		if owner != n {
			must(t, n.routes.Update(ctx, n.tunnelTo(owner)))
		}
	}
	must(t, n.dp.SetBlackholes([]netip.Prefix{
		netip.MustParsePrefix("100.64.64.0/24"), netip.MustParsePrefix("fd00:64::/64"),
	}))
	return local
}

// listenL7 starts a proxy that sends each client its view of the connection, as
// "local remote".
func (n *node) listenL7() (listeners []*net.TCPListener) {
	t := n.mesh.t
	t.Helper()
	for _, at := range []string{"127.0.0.1:0", "[::1]:0"} {
		var l *net.TCPListener
		n.ns.do(t, func() {
			var cfg net.ListenConfig
			cfg.SetMultipathTCP(false)
			opened, err := cfg.Listen(context.Background(), "tcp", at)
			must(t, err)
			l, _ = opened.(*net.TCPListener)
		})
		if l == nil {
			t.FailNow()
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				fmt.Fprintf(conn, "%s %s", conn.LocalAddr(), conn.RemoteAddr())
				conn.Close()
			}
		}()
		listeners = append(listeners, l)
	}
	return listeners
}

// l7Shop returns the shop's TCP frontend, balanced at L7.
func (n *node) l7Shop() lb.Frontend {
	f := shopFrontend(l4.TCP, lb.AffinityNone)
	f.Address = n.shop().Addr()
	f.L7 = true
	return f
}

// setFrontend applies a frontend as an agent's reconciler does.
func (n *node) setFrontend(local *tunnelhost.LocalAddresses, f lb.Frontend) {
	must(n.mesh.t, local.Update(context.Background(), f))
	must(n.mesh.t, n.dp.Frontends().Update(context.Background(), f))
	must(n.mesh.t, local.Unused().Update(context.Background(), f))
}

// ask connects and returns the server's greeting.
func (n namespace) ask(t testing.TB, to netip.AddrPort) string {
	t.Helper()
	conn, err := n.dial(t, "tcp", to)
	if err != nil {
		t.Errorf("connecting to %s: %v", to, err)
		return ""
	}
	defer conn.Close()
	greeting, err := io.ReadAll(conn)
	if err != nil {
		t.Errorf("reading from %s: %v", to, err)
	}
	return string(greeting)
}

// seen parses the greeting of listenL7.
func seen(t *testing.T, greeting string) (local, remote netip.AddrPort) {
	t.Helper()
	l, r, _ := strings.Cut(greeting, " ")
	local, err := netip.ParseAddrPort(l)
	if err == nil {
		remote, err = netip.ParseAddrPort(r)
	}
	if err != nil {
		t.Fatalf("the proxy does not answer, but %q: %v", greeting, err)
	}
	return local, remote
}

// A connection to an L7 frontend reaches the proxy with its original addresses,
// from a pod and from the node itself.
func TestProxySeesServiceAndClient(t *testing.T) {
	bothPods(t, func(t *testing.T, opts options) {
		n, client, backend, _ := newShopOf(t, opts)
		local := n.proxied()
		n.openShop(lb.AffinityNone, backend)
		n.setFrontend(local, n.l7Shop())
		must(t, n.dp.Proxy().Set(n.listenL7()))

		at, from := seen(t, client.ns.ask(t, n.shop()))
		if at != n.shop() || from.Addr() != client.addr() {
			t.Errorf("of a pod the proxy sees %s → %s, want %s → %s", from, at, client.addr(), n.shop())
		}
		at, from = seen(t, n.ns.ask(t, n.shop()))
		if at != n.shop() || from.Addr() == n.shop().Addr() {
			t.Errorf("of the node the proxy sees %s → %s, want its own address → %s", from, at, n.shop())
		}
		if n.row.Address.Is4() == n.shop().Addr().Is4() && from.Addr() != n.row.Address {
			t.Errorf("the node connects from %s, want %s", from, n.row.Address)
		}
		conn, err := client.ns.dial(t, "tcp", n.shop())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if peer := peerName(t, conn.(*net.TCPConn)); peer != n.shop() {
			t.Errorf("getpeername says %s, want %s", peer, n.shop())
		}
		if count, err := n.dp.Proxy().Fallbacks(); count != 0 || err != nil {
			t.Errorf("%d connections are counted as without a proxy, %v; want none", count, err)
		}
	})
}

func TestL7PortWithoutBackendsRefuses(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachPods(t, func(t *testing.T, opts options) {
		n, client, backend, _ := newShopOf(t, opts)
		n.setFrontend(n.proxied(), n.l7Shop())
		must(t, n.dp.Proxy().Set(n.listenL7()))
		refused := func() {
			t.Helper()
			for _, ns := range []namespace{client.ns, n.ns} {
				if _, err := ns.dial(t, "tcp", n.shop()); !errors.Is(err, syscall.ECONNREFUSED) {
					t.Errorf("connecting without backends: %v, want connection refused", err)
				}
			}
		}
		refused()
		target := n.shopTarget(backend, l4.TCP)
		for _, target.Quarantined = range []bool{false, true} {
			must(t, n.dp.Targets().Update(t.Context(), target))
			seen(t, client.ns.ask(t, n.shop()))
		}
		must(t, n.dp.Targets().Delete(t.Context(), target))
		refused()
		if count, err := n.dp.Proxy().Fallbacks(); count != 0 || err != nil {
			t.Errorf("%d fallbacks to L4, %v; want none", count, err)
		}
	})
}

// An IPv6 socket connects to the mapped address of an IPv4 service.
func TestMappedPeersUseTheProxyForIPv4(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, backend, _ := newShop(t)
	must(t, n.dp.Targets().Update(t.Context(), n.shopTarget(backend, l4.TCP)))
	n.setFrontend(n.proxied(), n.l7Shop())
	must(t, n.dp.Proxy().Set(n.listenL7()[:1]))
	s := client.ns.dualStack(t, unix.SOCK_STREAM)
	if err := s.connect(mapped(shop)); err != nil {
		t.Fatal(err)
	}
	greeting, _ := s.receive()
	if at, from := seen(t, greeting); at != shop || from.Addr() != client.addr() {
		t.Errorf("the proxy sees %s → %s, want %s → %s", from, at, client.addr(), shop)
	}
}

// Connections fall back to L4, and are counted, as soon as the listener is
// closed. They return to the proxy when there is one again.
func TestWithoutAProxyL4Balances(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachPods(t, func(t *testing.T, opts options) {
		n, client, backend, _ := newShopOf(t, opts)
		local := n.proxied()
		proxy := n.dp.Proxy()
		n.openShop(lb.AffinityNone, backend)
		n.setFrontend(local, n.l7Shop())
		fallbacks := func(want uint64) {
			t.Helper()
			if who := client.ns.ask(t, n.shop()); who != backend.addr().String() {
				t.Errorf("without a proxy the answer is %q, want the backend's, %s", who, backend.addr())
			}
			if got, err := proxy.Fallbacks(); got != want || err != nil {
				t.Errorf("%d connections are counted as without a proxy, %v; want %d", got, err, want)
			}
		}
		fallbacks(1)
		listeners := n.listenL7()
		must(t, proxy.Set(listeners))
		seen(t, client.ns.ask(t, n.shop()))
		for _, l := range listeners {
			l.Close()
		}
		fallbacks(2)
		must(t, proxy.Set(n.listenL7()))
		seen(t, client.ns.ask(t, n.shop()))
		must(t, proxy.Clear())
		must(t, proxy.Clear())
		fallbacks(3)

		// A frontend that is configured for L4 does not count as a fallback.
		must(t, proxy.Set(n.listenL7()))
		l4 := n.l7Shop()
		l4.L7 = false
		n.setFrontend(local, l4)
		fallbacks(3)
		n.setFrontend(local, n.l7Shop())
		seen(t, client.ns.ask(t, n.shop()))
	})
}

// A reloaded datapath keeps using the previous one's listeners.
func TestProxyOutlivesTheAgent(t *testing.T) {
	n, client, backend, _ := newShop(t)
	must(t, n.dp.Targets().Update(t.Context(), n.shopTarget(backend, l4.TCP)))
	n.setFrontend(n.proxied(), n.l7Shop())
	must(t, n.dp.Proxy().Set(n.listenL7()))
	must(t, n.dp.Close())
	seen(t, client.ns.ask(t, shop))
	n.load()
	seen(t, client.ns.ask(t, shop))
	frontends, err := n.dp.ListFrontends()
	if err != nil || len(frontends) != 1 || !frontends[0].L7 {
		t.Errorf("the frontends are %+v, %v; want one of L7", frontends, err)
	}
}

// With two listeners of one family, the choice between them would be arbitrary.
func TestProxyRefusesTwoOfAFamily(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	l := n.listenL7()
	if err := n.dp.Proxy().Set([]*net.TCPListener{l[0], l[0]}); err == nil ||
		!strings.Contains(err.Error(), "same address family") {
		t.Errorf("two listeners of a family give %v", err)
	}
}

// Go defaults to Multipath TCP, which a sockmap rejects. The error must explain
// that.
func TestProxysListenersAreOfTCPAlone(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	var cfg net.ListenConfig
	cfg.SetMultipathTCP(true)
	if _, err := os.Stat("/proc/sys/net/mptcp"); err != nil {
		testenv.KernelLacks(t, "Multipath TCP")
	}

	var l net.Listener
	var err error
	n.ns.do(t, func() {
		sysctl(t, "net/mptcp/enabled", "1") // Some kernels start with it off, and Go then uses TCP.
		l, err = cfg.Listen(t.Context(), "tcp", "127.0.0.1:0")
	})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	if err := n.dp.Proxy().Set([]*net.TCPListener{l.(*net.TCPListener)}); err == nil ||
		!strings.Contains(err.Error(), "SetMultipathTCP(false)") {
		t.Errorf("a listener of Multipath TCP gives %v", err)
	}
}

// A wildcard listener on the node is not reachable at an L7 service's address.
func TestNodeIsNotReachableAtAService(t *testing.T) {
	eachPods(t, func(t *testing.T, opts options) {
		n, client, _, _ := newShopOf(t, opts)
		local := n.proxied()
		n.setFrontend(local, n.l7Shop())
		must(t, n.dp.Proxy().Set(n.listenL7()))
		n.ns.do(t, func() { serveEcho(t, netip.MustParseAddrPort("[::]:7000")) })
		elsewhere := netip.AddrPortFrom(n.shop().Addr(), 7000)
		for who, ns := range map[string]namespace{"a pod": client.ns, "the node": n.ns} {
			if _, err := ns.dial(t, "tcp", elsewhere); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("%s connecting to another port of the service gets %v, want %v", who, err, unix.ECONNREFUSED)
			}
			conn, err := ns.dial(t, "udp", elsewhere)
			if err != nil {
				t.Fatal(err)
			}
			conn.Write([]byte("?"))
			// Without an address in the family, the node cannot send the pod an
			// error.
			silent := n.row.Address.Is4() != n.shop().Addr().Is4()
			if silent {
				conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
			}
			if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNREFUSED) && (!silent || err == nil) {
				t.Errorf("%s's datagram to another port of the service gets %v, want %v", who, err, unix.ECONNREFUSED)
			}
			conn.Close()
		}
		// The node's own addresses still work.
		if conn, err := client.ns.dial(t, "tcp",
			netip.AddrPortFrom(n.row.Address, 7000)); n.row.Address.Is4() == client.addr().Is4() && err != nil {
			t.Errorf("the node's own address: %v", err)
		} else if err == nil {
			conn.Close()
		}
	})
}

// dialAs connects as the node's proxy does on behalf of an identity, which it
// sets with a socket option unless it is 0.
func (n *node) dialAs(t *testing.T, who identity.Number, to netip.AddrPort) (net.Conn, error) {
	t.Helper()
	return n.dialAsWithin(t, who, to, packetTimeout)
}

func (n *node) dialAsWithin(
	t *testing.T, who identity.Number, to netip.AddrPort, timeout time.Duration,
) (net.Conn, error) {
	t.Helper()
	var source netip.Addr
	for _, side := range n.row.PodSides() {
		if side.Is4() == to.Addr().Is4() {
			source = side
		}
	}
	d := net.Dialer{Timeout: timeout, LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(source, 0))}
	d.Control = func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) {
			if to.Addr().Is6() {
				must(t, unix.SetsockoptInt(int(fd), unix.SOL_IPV6, unix.IPV6_FREEBIND, 1))
			}
			if who != 0 {
				must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY,
					int(int32(uint32(identity.ProxyTag^uint32(who))))))
			}
		})
	}
	var conn net.Conn
	var err error
	n.ns.do(t, func() { conn, err = d.Dial("tcp", to.String()) })
	if err == nil {
		conn.SetDeadline(time.Now().Add(packetTimeout))
	}
	return conn, err
}

// sourcePort returns the source port of the inner TCP or UDP packet.
func sourcePort(p outer) int {
	const ethernet = 14
	at := ethernet + 20
	if len(p.inner) > ethernet && p.inner[ethernet]>>4 == 6 {
		at = ethernet + 40
	}
	if len(p.inner) < at+2 {
		return 0
	}
	return int(binary.BigEndian.Uint16(p.inner[at:]))
}

// The proxy reaches a pod on another node, with the client's identity on the
// wire, and a pod on its own node.
func TestProxyConnectsInTheClientsName(t *testing.T) {
	t.Parallel()
	proxied := func(t *testing.T, opts options, second bool) {
		m := newPodsMesh(t, opts, 1, 2)
		a := m.nodes[0]
		b := m.nodes[1]
		a.proxied()
		b.proxied()
		client := a.addPod(300)
		near := a.addPod(301)
		far := b.addPod(301)
		at := func(p *pod) netip.AddrPort {
			to := netip.AddrPortFrom(p.addr(), 7000)
			if second {
				to = netip.AddrPortFrom(p.row.Address6, 7000)
			}
			p.ns.do(t, func() { serveEcho(t, to) })
			return to
		}
		farAt := at(far)
		nearAt := at(near)
		for _, c := range []struct {
			as, vni identity.Number
		}{
			{client.row.Identity, client.row.Identity}, {0, identity.RemoteNode}, {identity.Host, identity.RemoteNode},
		} {
			next := a.capture()
			conn, err := a.dialAs(t, c.as, farAt)
			if err != nil {
				t.Errorf("as %s: %v", c.as, err)
				continue
			}
			exchange(t, conn, 1<<20)
			conn.Close()
			p, ok := next()
			for ok && sourcePort(p) != conn.LocalAddr().(*net.TCPAddr).Port { // from the previous connection
				p, ok = next()
			}
			if !ok || identity.Number(p.vni) != c.vni {
				t.Errorf("as %s: on the wire is VNI %d, want %d", c.as, p.vni, c.vni)
			}
		}
		conn, err := a.dialAs(t, client.row.Identity, nearAt)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		exchange(t, conn, 1<<20)
	}
	eachPods(t, func(t *testing.T, opts options) { proxied(t, opts, false) })
	t.Run("second range, IPv6", func(t *testing.T) { proxied(t, options{ranges: []int{4, 6}}, true) })
}

// The proxy's source address accepts no connections.
func TestNodeIsNotReachableOnThePodsSide(t *testing.T) {
	t.Parallel()
	eachPods(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		a := m.nodes[0]
		b := m.nodes[1]
		a.proxied()
		b.proxied()
		near := a.addPod(300)
		far := b.addPod(301)
		a.ns.do(t, func() { serveEcho(t, netip.MustParseAddrPort("[::]:7000")) })
		for who, p := range map[string]*pod{"a pod of the node": near, "a pod of another one": far} {
			a.dropsSYN(t, who, p.ns, netip.AddrPortFrom(a.podSide(), 7000), datapath.DropNoEndpoint)
		}
	})
}

// A pod can send the node's pod-side address only TCP segments that open no
// connection.
func TestAnswersPassToThePodsSide(t *testing.T) {
	t.Parallel()
	eachPods(t, func(t *testing.T, opts options) {
		n := newMesh(t, opts, 1).nodes[0]
		n.proxied()
		p := n.addPod(300)
		for name, c := range map[string]struct {
			protocol, flags uint8
			want            uint32
		}{
			"SYN": {unix.IPPROTO_TCP, 0x02, verdictDrop}, "SYN and ECN": {unix.IPPROTO_TCP, 0xc2, verdictDrop},
			"SYN, FIN": {unix.IPPROTO_TCP, 0x03, verdictDrop},
			"SYN, ACK": {unix.IPPROTO_TCP, 0x12, verdictPass}, "ACK": {unix.IPPROTO_TCP, 0x10, verdictPass},
			"RST": {unix.IPPROTO_TCP, 0x04, verdictPass},
			"UDP": {unix.IPPROTO_UDP, 0x10, verdictDrop},
		} {
			payload := make([]byte, 20)
			payload[5] = c.flags // byte 13 after the IP header
			sent := packet{
				srcMAC: p.link.MAC, dstMAC: p.link.HostMAC, src: p.addr(), dst: n.podSide(), protocol: c.protocol,
				payload: payload,
			}
			if got, _ := n.run(n.dp.PodProgram(), sent.bytes(), skBuff{Ifindex: uint32(p.row.IfIndex)}); got != c.want {
				t.Errorf("%s: the verdict is %#x, want %#x", name, got, c.want)
			}
		}
	})
}

// A pod's packet with the proxy's tag still carries the pod's own identity.
func TestPodCannotForgeTheProxysTag(t *testing.T) {
	t.Parallel()
	eachPods(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		a := m.nodes[0]
		client := a.addPod(300)
		server := m.nodes[1].addPod(301)
		at := server.echo()
		next := a.capture()
		d := net.Dialer{Timeout: packetTimeout, Control: func(_, _ string, raw syscall.RawConn) error {
			return raw.Control(func(fd uintptr) {
				for _, option := range []int{unix.SO_PRIORITY, unix.SO_MARK} {
					must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option,
						int(int32(uint32(identity.ProxyTag|identity.Compose(1, 999))))))
				}
			})
		}}
		client.ns.do(t, func() {
			conn, err := d.Dial("tcp", at.String())
			must(t, err)
			if err == nil {
				conn.Close()
			}
		})
		if p, ok := next(); !ok || identity.Number(p.vni) != client.row.Identity {
			t.Errorf("on the wire is VNI %d, want the pod's own, %d", p.vni, client.row.Identity)
		}
	})
}

// BenchmarkConnect connects from a pod to an L4 service, with no L7 services
// and with a thousand.
func BenchmarkConnect(b *testing.B) {
	for _, beside := range []int{0, 1000} {
		b.Run(fmt.Sprintf("beside-%d-at-L7", beside), func(b *testing.B) {
			m := newMesh(b, options{}, 1)
			n := m.nodes[0]
			client := n.addPod(300)
			backend := n.addPod(301).serve()
			local := n.proxied()
			n.join()
			n.openShop(lb.AffinityNone, backend)
			for i := range beside {
				f := n.l7Shop()
				f.Address = netip.AddrFrom4([4]byte{
					100, 64, byte(65 + i/250), byte(1 + i%250),
				})
				f.ServicePort.Port = fmt.Sprint(i)
				n.setFrontend(local, f)
			}
			if beside > 0 {
				must(b, n.dp.Proxy().Set(n.listenL7()))
			}
			client.ns.do(b, func() {
				for b.Loop() {
					conn, err := net.Dial("tcp", n.shop().String())
					if err != nil {
						b.Error(err)
						return
					}
					conn.(*net.TCPConn).SetLinger(0)
					conn.Close()
				}
			})
		})
	}
}
