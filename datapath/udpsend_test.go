package datapath_test

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// serveDatagrams returns each datagram at port 7080 behind the pod's address and the sender's.
func (p *pod) serveDatagrams(t *testing.T) *pod {
	return p.serveDatagramsOn(p.listenUDP(t, 7080))
}

func (p *pod) serveDatagramsOn(conn *net.UDPConn) *pod {
	go func() {
		buf := make([]byte, 8192)
		for {
			size, from, err := conn.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			conn.WriteToUDPAddrPort(fmt.Appendf(nil, "%s %s %s", p.addr(), from, buf[:size]), from)
		}
	}()
	return p
}

// withNamespace tells the datapath the pod's network namespace, as an agent does.
func (p *pod) withNamespace(t *testing.T) *pod {
	p.row.NetNS = p.ns.path()
	p.node.ns.do(t, func() { must(t, p.node.dp.Endpoints().Update(t.Context(), p.row)) })
	return p
}

// udpClient is a UDP socket that names the destination of each datagram.
type udpClient struct {
	*net.UDPConn
	padding int
}

// unconnected opens a socket. The network "udp" gives a dual-stack one.
func (ns namespace) unconnected(t *testing.T, network string) (s udpClient) {
	if network == "udp" {
		fd := ns.dualStackFile(t)
		defer fd.Close()
		conn, err := net.FilePacketConn(fd)
		must(t, err)
		s.UDPConn = conn.(*net.UDPConn)
	} else {
		ns.do(t, func() {
			var err error
			s.UDPConn, err = net.ListenUDP(network, nil)
			must(t, err)
		})
	}
	t.Cleanup(func() { s.Close() })
	return s
}

func (ns namespace) boundTo(t *testing.T, network string, port uint16) (s udpClient) {
	ns.do(t, func() {
		var err error
		s.UDPConn, err = net.ListenUDP(network, &net.UDPAddr{Port: int(port)})
		must(t, err)
	})
	t.Cleanup(func() { s.Close() })
	return s
}

func (ns namespace) dualStackFile(t *testing.T) (file *os.File) {
	ns.do(t, func() {
		fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		must(t, err)
		file = os.NewFile(uintptr(fd), "socket")
	})
	return file
}

// udpFlow is what a backend of serveDatagrams has seen.
type udpFlow struct{ backend, client string }

func (s udpClient) send(t *testing.T, to netip.AddrPort) {
	if _, err := s.WriteToUDPAddrPort([]byte(to.String()+strings.Repeat(" ", s.padding)), to); err != nil {
		t.Errorf("sending to %s: %v", to, err)
	}
}

// receive reads a reply, which must come from the address that its request went to.
func (s udpClient) receive(t *testing.T) (netip.AddrPort, udpFlow) {
	t.Helper()
	buf := make([]byte, 8192)
	must(t, s.SetReadDeadline(time.Now().Add(packetTimeout)))
	size, from, err := s.ReadFromUDPAddrPort(buf)
	if err != nil {
		t.Fatalf("a reply is missing: %v", err)
	}

	from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
	fields := strings.Fields(string(buf[:size]))
	if fields[2] != from.String() {
		t.Fatalf("the reply to a request for %s is from %s", fields[2], from)
	}
	return from, udpFlow{fields[0], fields[1]}
}

// flows sends to all addresses before it reads any reply, for several rounds. Each address must
// keep its flow.
func (s udpClient) flows(t *testing.T, to ...netip.AddrPort) map[netip.AddrPort]udpFlow {
	t.Helper()
	flows := map[netip.AddrPort]udpFlow{}
	for range 20 {
		for _, at := range to {
			s.send(t, at)
		}
		s.collect(t, len(to), flows)
	}
	return flows
}

func (s udpClient) collect(t *testing.T, replies int, flows map[netip.AddrPort]udpFlow) {
	t.Helper()
	for range replies {
		from, flow := s.receive(t)
		if before, seen := flows[from]; seen && before != flow {
			t.Fatalf("datagrams to %s have changed from %+v to %+v", from, before, flow)
		}
		flows[from] = flow
	}
}

func (s udpClient) wantFlows(t *testing.T, when string, want map[netip.AddrPort]udpFlow) {
	t.Helper()
	if got := s.flows(t, slices.Collect(maps.Keys(want))...); !maps.Equal(got, want) {
		t.Errorf("%s, the flows are %v, want %v", when, got, want)
	}
}

// eachUDPMode runs a test with a client, a backend on its node and one in another cluster.
func eachUDPMode(t *testing.T, test func(t *testing.T, n *node, client, local, remote *pod)) {
	for name, opts := range variants(t, map[string]options{"IPv4": {}, "IPv6": allIPv6, "chained": {chained: true}}, "IPv4") {
		t.Run(name, func(t *testing.T) {
			opts.outside = true // A host policy needs the underlay interface.
			m := newMesh(t, opts, 1, 2)
			n := m.nodes[0]
			client := n.addAnyPod(300).withNamespace(t)
			local := n.addAnyPod(301).serveDatagrams(t)
			remote := m.nodes[1].addAnyPod(301).serveDatagrams(t)
			n.join()
			test(t, n, client, local, remote)
		})
	}
}

func (n *node) openServices(first, count uint16, backends ...netip.Addr) (all []netip.AddrPort) {
	for port := range count {
		all = append(all, n.openService(first+port, nil, backends...))
	}
	return all
}

func TestUnconnectedSocketKeepsItsBackend(t *testing.T) {
	eachUDPMode(t, func(t *testing.T, n *node, client, local, remote *pod) {
		n.openShop(lb.AffinityNone, local, remote)
		var sockets []udpClient
		for _, ns := range []namespace{client.ns, n.ns} {
			for _, network := range []string{n.udp(), "udp"} {
				by := map[string]bool{}
				for i := 0; i < 64 && len(by) < 2; i++ {
					s := ns.unconnected(t, network)
					by[s.flows(t, n.shop())[n.shop()].backend] = true
					sockets = append(sockets, s)
				}
				if len(by) != 2 {
					t.Errorf("all %s sockets use %v", network, by)
				}
			}
		}

		for _, step := range []struct {
			what string
			do   func()
			at   *pod
		}{
			{"a backend is quarantined", func() { n.setQuarantine(true, local) }, remote},
			{"both are", func() { n.setQuarantine(true, remote) }, remote},
			{"the preferred cluster is back", func() { n.openShop(lb.AffinityLocal, local, remote) }, remote},
			{"the cache is lost", func() { must(t, n.dp.EvictTranslations()) }, remote},
			{"an order prefers the other", func() { n.setSplit(ordered(1, 2), 0) }, local},
			{"its weight is tiny", func() { n.setSplit(weighted(1, 1_000_000), 0) }, local},
			{"its weight is 0", func() { n.setSplit(weighted(0, 1), 0) }, remote},
			{"it is removed", func() { must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(remote, l4.UDP))) }, local},
			{"another agent has started", func() { n.restart(); n.openShop(lb.AffinityRemote, local, remote) }, local},
		} {
			step.do()
			for _, s := range sockets {
				if got := s.flows(t, n.shop())[n.shop()].backend; got != step.at.addr().String() {
					t.Fatalf("%s: a socket uses %s, want %s", step.what, got, step.at.addr())
				}
			}
		}
	})
}

// useTunnelMTU spares chained pods the loss of their first large datagram to path MTU discovery.
func (n *node) useTunnelMTU(t *testing.T, pods ...*pod) {
	for _, p := range pods {
		p.ns.do(t, func() {
			eth0, err := netlink.LinkByName("eth0")
			must(t, err)
			must(t, netlink.LinkSetMTU(eth0, n.mesh.options.podMTU()))
		})
		p.node.ns.do(t, func() {
			veth, err := netlink.LinkByIndex(p.row.IfIndex)
			must(t, err)
			must(t, netlink.LinkSetMTU(veth, n.mesh.options.podMTU()))
		})
	}
}

func TestRepliesComeFromTheRequestsAddress(t *testing.T) {
	eachUDPMode(t, func(t *testing.T, n *node, client, local, remote *pod) {
		n.useTunnelMTU(t, client, local, remote)
		for i, backend := range []*pod{local, remote} {
			orders := n.orders(100+uint16(i)*10, backend.addr())
			n.wantOwnRepliesIn(t, client.ns, orders)
			n.wantOwnRepliesIn(t, n.ns, orders)
		}
	})
}

// wantOwnReplies uses a new socket for several addresses at once, and closes it.
func (n *node) wantOwnReplies(t *testing.T, s udpClient, to []netip.AddrPort) {
	t.Helper()
	flows := s.flows(t, to...)
	own := s.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	got := netip.MustParseAddrPort(flows[to[0]].client)
	if own != 0 && got.Port() != own && !n.config.BesideCilium { // Cilium may need that port.
		t.Errorf("the first address is used from %s, want port %d", got, own)
	}

	must(t, n.dp.EvictTranslations())
	s.wantFlows(t, "without the cache", flows)
	s.padding = 4000
	s.wantFlows(t, "in fragments", flows)

	s.Close()
	if left := n.entries(t, "translations"); left != 0 {
		t.Errorf("a closed socket of %v has left %d translations", to, left)
	}
}

// Policies allow only the backends' real port, and the replies only as such.
func TestHostStandInsPassPolicies(t *testing.T) {
	eachUDPMode(t, func(t *testing.T, n *node, _, local, remote *pod) {
		realPort := policy.Rule{
			Peers: []policy.Peer{{Any: true}}, Ports: []policy.Port{{Protocol: policy.UDP, First: 7080, Last: 7080}},
		}
		host := n.asPod(n.ns, n.row.Address)
		toLocal := n.openServices(100, 2, local.addr())
		toRemote := n.openServices(200, 2, remote.addr())

		local.enforce(policy.Ingress, realPort)
		for _, direction := range []policy.Direction{policy.Egress, policy.Ingress} {
			host.enforce(direction, realPort)
			n.ns.unconnected(t, n.udp()).flows(t, slices.Concat(toLocal, toRemote)...)
		}
	})
}

func TestHostStandInsInOtherMeshes(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	for name, opts := range map[string]options{"aliases": {sameRanges: true}, "clsact": {clsact: true}} {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, opts, 1, 2)
			n := m.nodes[0]
			local := n.addPod(301).serveDatagrams(t)
			remote := m.nodes[1].addPod(301).serveDatagrams(t)
			far := n.aliasesOf(remote.node).Local(remote.addr())
			to := slices.Concat(n.openServices(100, 2, local.addr()), n.openServices(200, 2, far))
			n.join()

			s := n.ns.unconnected(t, n.udp())
			flows := s.flows(t, to...)
			n.tend(90 * time.Second)
			s.wantFlows(t, "after a pause that ends a deleted pod's entries", flows)
		})
	}

	t.Run("numbered", func(t *testing.T) {
		m := newMesh(t, options{numbered: true}, 1, 2)
		n := m.nodes[0]
		var backends []netip.AddrPort
		for _, on := range m.nodes {
			p := on.startPod(m.options.inSubnet(7), 301).publish()
			p.serveDatagramsOn(p.ns.boundTo(t, "udp4", 7080).UDPConn)
			backends = append(backends, n.at(p, 7080))
		}
		n.join()

		for i, backend := range backends {
			service := netip.AddrPortFrom(shop.Addr(), 100+uint16(i))
			f := shopFrontend(l4.UDP, lb.AffinityNone)
			f.Address, f.Port, f.ServicePort.Port = service.Addr(), service.Port(), service.String()
			must(t, n.dp.Frontends().Update(t.Context(), f))
			must(t, n.dp.Targets().Update(t.Context(), lb.Target{
				Port: f.ServicePort, Address: backend.Addr(), Number: backend.Port(),
				Cluster: m.nodes[i].row.Cluster, ClusterID: uint8(m.nodes[i].row.ClusterID), Local: i == 0,
			}))
			n.ns.unconnected(t, "udp4").flows(t, service, backend)
		}
	})
}

func TestHostSocketAtAStandInsSourcePort(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachUDPMode(t, func(t *testing.T, n *node, _, local, remote *pod) {
		for i, backend := range []*pod{local, remote} {
			n.wantPortToBeShared(t, n.ns, 100+uint16(i)*10, backend)
		}
	})
}

// wantPortToBeShared binds a socket to the source port of another's stand-in. It opens two Services,
// at port and the next.
func (n *node) wantPortToBeShared(t *testing.T, ns namespace, port uint16, backend *pod) {
	t.Helper()
	services := n.openServices(port, 2, backend.addr())
	first := ns.unconnected(t, n.udp())
	defer first.Close()
	flows := first.flows(t, services...)

	taken := netip.MustParseAddrPort(flows[services[1]].client).Port()
	second := ns.boundTo(t, n.udp(), taken)
	second.flows(t, netip.AddrPortFrom(backend.addr(), 7080))
	second.Close()
	first.wantFlows(t, "after another socket", flows)
}

// The socket has room for 100 backends, and the others are only in the cache.
func TestOneSocketWithManyServices(t *testing.T) {
	m := newMesh(t, options{}, 1)
	n := m.nodes[0]
	client := n.addPod(300).withNamespace(t)
	services := n.openServices(1000, 120, n.addPod(301).serveDatagrams(t).addr(), n.addPod(302).serveDatagrams(t).addr())
	n.join()

	s := client.ns.unconnected(t, "udp4")
	flows := s.flows(t, services[:50]...)
	must(t, n.dp.EvictTranslations())
	s.wantFlows(t, "without the cache", flows)
	s.flows(t, services...)
	s.wantFlows(t, "among more Services", flows)

	n.allFlowEvents(t)
	client.ns.unconnected(t, "udp4").flows(t, services[:3]...)
	named := map[netip.AddrPort]bool{}
	for _, e := range n.allFlowEvents(t) {
		named[e.Service] = true
	}
	for _, service := range services[:3] {
		if !named[service] {
			t.Errorf("no flow names %s: %v", service, named)
		}
	}
}

func TestThreadsShareASocketsBackends(t *testing.T) {
	const threads = 8
	m := newMesh(t, options{}, 1)
	n := m.nodes[0]
	client := n.addPod(300).withNamespace(t)
	a := n.addPod(301).serveDatagrams(t)
	b := n.addPod(302).serveDatagrams(t)
	to := append(n.openServices(100, 3, a.addr(), b.addr()), netip.AddrPortFrom(a.addr(), 7080))
	n.join()

	for range 200 {
		s := client.ns.unconnected(t, "udp4")
		var senders sync.WaitGroup
		for i := range threads {
			senders.Go(func() { s.send(t, to[i/2]) })
		}
		senders.Wait()

		backends := map[netip.AddrPort]string{}
		for range threads {
			from, flow := s.receive(t)
			if before, seen := backends[from]; seen && before != flow.backend {
				t.Fatalf("datagrams to %s have reached %s and %s", from, before, flow.backend)
			}
			backends[from] = flow.backend
		}
		s.Close()
	}
}

func TestSocketKeepsItsBackendWhenItConnects(t *testing.T) {
	m := newMesh(t, options{}, 1)
	n := m.nodes[0]
	client := n.addPod(300)
	n.openShop(lb.AffinityNone, n.addPod(301).serveDatagrams(t), n.addPod(302).serveDatagrams(t))
	n.join()

	for i := range 40 {
		s := client.ns.unconnected(t, "udp")
		want := map[netip.AddrPort]udpFlow{}
		if i%2 == 0 {
			want = s.flows(t, n.shop())
		}
		raw, err := s.SyscallConn()
		must(t, err)
		must(t, raw.Control(func(fd uintptr) { must(t, unix.Connect(int(fd), sockaddr6(n.shop()))) }))

		// Only the backend that it is connected to can reply.
		s.send(t, n.shop())
		s.collect(t, 1, want)
	}
}

// No socket hook sees these sockets, as in a sandbox.
func TestPacketClientsReachABackendDirectlyToo(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	client := n.addPod(300)
	backend := n.addPod(301).serveDatagrams(t)
	to := append(n.openServices(100, 2, backend.addr()), netip.AddrPortFrom(backend.addr(), 7080))
	client.ns.unconnected(t, "udp4").flows(t, to...)
}

// BenchmarkUnconnectedSend measures a datagram to a Service whose backends discard it.
func BenchmarkUnconnectedSend(b *testing.B) {
	n := newMesh(b, options{}, 1).nodes[0]
	client := n.addPod(300)
	var backends []*pod
	for i := range uint16(8) {
		p := n.addPod(301 + i)
		p.ns.do(b, func() {
			conn, err := net.ListenUDP("udp4", &net.UDPAddr{Port: 7080})
			must(b, err)
			b.Cleanup(func() { conn.Close() })
		})
		backends = append(backends, p)
	}
	n.openShop(lb.AffinityNone, backends...)
	n.join()

	client.ns.do(b, func() {
		conn, err := net.ListenUDP("udp4", nil)
		must(b, err)
		defer conn.Close()
		for b.Loop() {
			_, err := conn.WriteToUDPAddrPort([]byte("?"), shop)
			must(b, err)
		}
	})
}
