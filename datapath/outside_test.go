package datapath_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// nodePort is the shop's node port.
const nodePort = 30080

// externalHost is a machine on the underlay that is not a node.
type externalHost struct {
	ns   namespace
	addr netip.Addr
}

// newClient connects a machine to the underlay, from where it reaches every node.
func newClient(t *testing.T, m *mesh) externalHost {
	t.Helper()
	c := externalHost{ns: newExternalNamespace(t, m), addr: m.options.underlayAddress(9, 9)}
	for _, n := range m.nodes {
		testenv.Eventually(t, "the machine outside reaches "+n.row.Name, func() bool {
			conn, err := c.ns.dial(t, "tcp", netip.AddrPortFrom(n.row.Address, 9))
			if err == nil {
				conn.Close()
			}
			return errors.Is(err, unix.ECONNREFUSED)
		})
	}
	return c
}

// nodePort returns the node's address with the shop's node port.
func (n *node) nodePort() netip.AddrPort { return netip.AddrPortFrom(n.row.Address, nodePort) }

// outsideFrontend returns an external frontend for the shop.
func (n *node) outsideFrontend(at netip.AddrPort, p l4.Protocol, nodeLocal bool) lb.Frontend {
	f := shopFrontend(p, lb.AffinityNone)
	f.Address, f.Port, f.Outside = at.Addr(), at.Port(), true
	f.Cluster = n.row.Cluster
	f.ClusterID = uint8(n.row.ClusterID)
	f.ServicePort.NodeLocal = nodeLocal
	return f
}

// openOutside exposes the shop to external clients, with the pods as backends.
// With nodeLocal, it uses only the pods on the node.
func (n *node) openOutside(at netip.AddrPort, nodeLocal bool, pods ...*pod) {
	t := n.mesh.t
	t.Helper()
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		f := n.outsideFrontend(at, protocol, nodeLocal)
		must(t, n.dp.Frontends().Update(t.Context(), f))
		for _, p := range pods {
			if nodeLocal && p.node != n {
				continue
			}
			target := n.shopTarget(p, protocol)
			target.Port = f.ServicePort
			must(t, n.dp.Targets().Update(t.Context(), target))
		}
	}
}

// serveIdentify serves port 7080. It responds to a connection or datagram with a
// line that names the server and the client, and then echoes a connection's data.
func (p *pod) serveIdentify() *pod {
	t := p.node.mesh.t
	t.Helper()
	p.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(p.addr(), 7080)) })
	return p
}

func serveIdentifyOn(t testing.TB, at netip.AddrPort) {
	t.Helper()
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	must(t, err)
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	must(t, err)
	if t.Failed() {
		return
	}
	t.Cleanup(func() { tcp.Close(); udp.Close() })
	line := func(from netip.AddrPort) string {
		return fmt.Sprintf("%s %s\n", at.Addr(), netip.AddrPortFrom(from.Addr().Unmap(), from.Port()))
	}
	go func() {
		for {
			conn, err := tcp.AcceptTCP()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				io.WriteString(conn, line(conn.RemoteAddr().(*net.TCPAddr).AddrPort()))
				io.Copy(conn, conn)
			}()
		}
	}()
	go func() {
		buf := make([]byte, 65536)
		for {
			_, from, err := udp.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			udp.WriteToUDPAddrPort([]byte(line(from)), from)
		}
	}()
}

// servedBy holds the server that responded, and the client address that it saw.
type servedBy struct {
	by   netip.Addr
	from netip.AddrPort
}

func parseServedBy(line string) (a servedBy, err error) {
	by, from, ok := strings.Cut(strings.TrimSpace(line), " ")
	if !ok {
		return a, fmt.Errorf("the answer is %q", line)
	}
	if a.by, err = netip.ParseAddr(by); err == nil {
		a.from, err = netip.ParseAddrPort(from)
	}
	return a, err
}

// ask connects or sends a datagram, and parses the response. It leaves the
// connection open.
func (c externalHost) ask(t testing.TB, network string, to netip.AddrPort) (servedBy, net.Conn) {
	t.Helper()
	conn, err := c.ns.dial(t, network, to)
	if err != nil {
		t.Fatal(err)
	}
	if network == "udp" {
		conn.Write([]byte("?"))
	}
	a, err := readServedBy(conn)
	if err != nil {
		t.Fatalf("%s %s → %s: %v", network, conn.LocalAddr(), to, err)
	}
	must(t, conn.SetDeadline(time.Now().Add(10*packetTimeout))) // A bulk transfer may follow.
	return a, conn
}

// readServedBy reads and parses a line from serveIdentify.
func readServedBy(conn net.Conn) (servedBy, error) {
	buf := make([]byte, 1)
	var line []byte
	if _, ok := conn.(*net.UDPConn); ok {
		buf = make([]byte, 256)
	}
	for !bytes.HasSuffix(line, []byte("\n")) {
		n, err := conn.Read(buf)
		if err != nil {
			return servedBy{}, err
		}
		line = append(line, buf[:n]...)
	}
	return parseServedBy(string(line))
}

// newOutsideMesh creates a mesh whose nodes serve external clients.
func newOutsideMesh(t *testing.T, opts options, clusters ...identity.ClusterID) *mesh {
	t.Helper()
	opts.outside = true
	return newPodsMesh(t, opts, clusters...)
}

var outsideVariants = []string{"tcp", "udp"}

// At a node port, a local backend sees the external client's address. A backend
// on another node or cluster sees the node's.
func TestNodePort(t *testing.T) {
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1, 2)
		client := newClient(t, m)
		n := m.nodes[0]
		here := n.addPod(300).serveIdentify()
		there := m.nodes[1].addPod(301).serveIdentify()
		abroad := m.nodes[2].addPod(301).serveIdentify()
		for i, c := range []struct {
			name string
			pod  *pod
			from netip.Addr
		}{
			{"same node", here, client.addr}, {"same cluster", there, n.podSide()},
			{"other cluster", abroad, n.podSide()},
		} {
			t.Run(c.name, func(t *testing.T) {
				at := netip.AddrPortFrom(n.row.Address, uint16(nodePort+i))
				for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
					f := n.outsideFrontend(at, protocol, false)
					f.ServicePort.Port = c.name
					target := n.shopTarget(c.pod, protocol)
					target.Port = f.ServicePort
					must(t, n.dp.Targets().Update(t.Context(), target))
					must(t, n.dp.Frontends().Update(t.Context(), f))
				}
				for _, network := range outsideVariants {
					got, conn := client.ask(t, network, at)
					if got.by != c.pod.addr() || got.from.Addr() != c.from {
						t.Errorf("%s: answered by %s, which saw %s; want %s and %s",
							network, got.by, got.from.Addr(), c.pod.addr(), c.from)
					}
					if network == "tcp" {
						exchange(t, conn, 8<<20)
					}
					conn.Close()
				}
			})
		}
		if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
			t.Errorf("packets were dropped: %v", unwanted)
		}
	})
}

// newOutsideShop creates an external client, and the shop at the first node's
// node port with one local backend and one in another cluster.
func newOutsideShop(t *testing.T, opts options) (n *node, client externalHost, here, there *pod) {
	t.Helper()
	m := newOutsideMesh(t, opts, 1, 2)
	n, client = m.nodes[0], newClient(t, m)
	here, there = n.addPod(300).serveIdentify(), m.nodes[1].addPod(301).serveIdentify()
	n.openOutside(n.nodePort(), false, here, there)
	return n, client, here, there
}

// setOutsideTarget makes a pod an active or quarantined backend of the shop.
func (n *node) setOutsideTarget(p *pod, quarantined bool) {
	t := n.mesh.t
	t.Helper()
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		target := n.shopTarget(p, protocol)
		target.Quarantined = quarantined
		must(t, n.dp.Targets().Update(t.Context(), target))
	}
}

func (n *node) deleteOutsideTarget(p *pod) {
	t := n.mesh.t
	t.Helper()
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(p, protocol)))
	}
}

// askMany sends requests in sequence, and counts the responses by server.
func (c externalHost) askMany(t *testing.T, network string, to netip.AddrPort, times int) map[netip.Addr]int {
	t.Helper()
	by := make(map[netip.Addr]int)
	for range times {
		got, conn := c.ask(t, network, to)
		if network == "udp" {
			// A later socket with the same port would inherit this one's backend.
			t.Cleanup(func() { conn.Close() })
		} else {
			conn.Close()
		}
		by[got.by]++
	}
	return by
}

// With the policy Local, only the node's own backends respond, and they see the
// client's address. A node without any rejects the connection.
func TestNodePortLocal(t *testing.T) {
	t.Parallel()
	bothFamilies(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1)
		client := newClient(t, m)
		a := m.nodes[0]
		b := m.nodes[1]
		here := a.addPod(300).serveIdentify()
		there := b.addPod(301).serveIdentify()
		for _, n := range m.nodes {
			n.openOutside(n.nodePort(), true, here, there)
		}
		for n, p := range map[*node]*pod{a: here, b: there} {
			for _, network := range outsideVariants {
				for range 10 {
					got, conn := client.ask(t, network, n.nodePort())
					if own := addrPortOf(conn.LocalAddr()); got.by != p.addr() || got.from != own {
						t.Errorf("%s: answered by %s, which saw %s; want %s and %s",
							network, got.by, got.from, p.addr(), own)
					}
					conn.Close()
				}
			}
		}
		target := b.shopTarget(there, l4.TCP)
		target.Port.NodeLocal = true
		must(t, b.dp.Targets().Delete(t.Context(), target))
		if _, err := client.ns.dial(t, "tcp", b.nodePort()); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("a node without backends answers %v, want %v", err, unix.ECONNREFUSED)
		}
	})
}

func addrPortOf(a net.Addr) netip.AddrPort {
	at := netip.MustParseAddrPort(a.String())
	return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
}

// A node serves an external IP that is routed to it. Without a backend, packets
// are dropped and counted.
func TestExternalIP(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, here, there := newOutsideShop(t, opts)
		at := netip.MustParseAddrPort("192.0.2.10:80")
		if n.row.Address.Is6() {
			at = netip.MustParseAddrPort("[2001:db8::10]:80")
		}
		client.route(t, at.Addr(), n.row.Address)
		n.openOutside(at, false, here, there)
		for _, network := range outsideVariants {
			by := client.askMany(t, network, at, 40)
			if by[here.addr()]+by[there.addr()] != 40 || by[here.addr()] == 0 || by[there.addr()] == 0 {
				t.Errorf("%s: answered by %v, want both", network, by)
			}
		}
		n.deleteOutsideTarget(here)
		n.deleteOutsideTarget(there)
		n.dropsSYN(t, "without a backend", client.ns, at, datapath.DropNoBackend)
	})
}

// route makes the machine route an address through a node.
func (c externalHost) route(t *testing.T, to, via netip.Addr) {
	t.Helper()
	c.ns.do(t, func() {
		eth0, err := netlink.LinkByName("eth0")
		must(t, err)
		must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: eth0.Attrs().Index, Dst: host(to), Gw: via.AsSlice()}))
	})
}

// A thousand sequential connections, and a hundred concurrent bulk transfers.
func TestManyConnectionsFromOutside(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, here, there := newOutsideShop(t, options{})
	by := client.askMany(t, "tcp", n.nodePort(), 1000)
	if by[here.addr()] < 400 || by[there.addr()] < 400 || by[here.addr()]+by[there.addr()] != 1000 {
		t.Errorf("answered by %v, want about half by each of two", by)
	}
	var wg sync.WaitGroup
	for range 100 {
		_, conn := client.ask(t, "tcp", n.nodePort())
		wg.Go(func() {
			defer conn.Close()
			sent := make([]byte, 256<<10)
			got := make([]byte, 256<<10)
			rand.Read(sent)
			go conn.Write(sent)
			if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(sent, got) {
				t.Errorf("%s: it does not get what it has sent: %v", conn.LocalAddr(), err)
			}
		})
	}
	wg.Wait()
	if unwanted := unwantedDrops(n.mesh.nodes...); len(unwanted) != 0 {
		t.Errorf("packets were dropped: %v", unwanted)
	}
}

// With session affinity, an external client keeps one backend for TCP and one
// for UDP.
func TestSessionFromOutside(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, here, there := newOutsideShop(t, opts)
		for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
			f := n.outsideFrontend(n.nodePort(), protocol, false)
			f.SessionAffinity = 3600
			must(t, n.dp.Frontends().Update(t.Context(), f))
		}
		for _, network := range outsideVariants {
			by := client.askMany(t, network, n.nodePort(), 40)
			if by[here.addr()] != 40 && by[there.addr()] != 40 {
				t.Errorf("%s: answered by %v, want one only", network, by)
			}
		}
	})
}

// A quarantined backend gets no new connections, and keeps its existing ones.
func TestQuarantineFromOutside(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, here, there := newOutsideShop(t, opts)
		for quarantined, other := range map[*pod]*pod{here: there, there: here} {
			n.setOutsideTarget(other, true)
			n.setOutsideTarget(quarantined, false)
			_, kept := client.ask(t, "tcp", n.nodePort())
			_, keptUDP := client.ask(t, "udp", n.nodePort())
			n.setOutsideTarget(other, false)
			n.setOutsideTarget(quarantined, true)
			for _, network := range outsideVariants {
				if by := client.askMany(t, network, n.nodePort(), 40); by[other.addr()] != 40 {
					t.Errorf("%s: answered by %v, want %s only", network, by, other.addr())
				}
			}
			exchange(t, kept, 1<<20)
			if got := client.again(t, keptUDP); got.by != quarantined.addr() {
				t.Errorf("datagrams of one client go on to %s, want %s", got.by, quarantined.addr())
			}
			kept.Close()
			keptUDP.Close()
		}
	})
}

// again sends another datagram.
func (externalHost) again(t *testing.T, conn net.Conn) servedBy {
	t.Helper()
	must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
	conn.Write([]byte("?"))
	got, err := readServedBy(conn)
	if err != nil {
		t.Fatal(err)
	}
	return got
}

// A removed backend keeps its TCP connections, and its UDP clients move to another.
func TestRemovedBackendFromOutside(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, here, there := newOutsideShop(t, opts)
		for removed, other := range map[*pod]*pod{here: there, there: here} {
			n.deleteOutsideTarget(other)
			n.setOutsideTarget(removed, false)
			_, stays := client.ask(t, "tcp", n.nodePort())
			_, moves := client.ask(t, "udp", n.nodePort())
			n.setOutsideTarget(other, false)
			n.deleteOutsideTarget(removed)
			exchange(t, stays, 1<<20)
			if got := client.again(t, moves); got.by != other.addr() {
				t.Errorf("the datagrams go on to %s, want %s", got.by, other.addr())
			}
			stays.Close()
			moves.Close()
		}
	})
}

// Existing and new connections work without an agent, and when the next one starts.
func TestOutsideWithoutAgent(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachAttachment(t, func(t *testing.T, opts options) {
		n, client, here, there := newOutsideShop(t, opts)
		var kept []net.Conn
		for range 8 {
			_, conn := client.ask(t, "tcp", n.nodePort())
			defer conn.Close()
			kept = append(kept, conn)
		}
		expect := func() {
			t.Helper()
			for _, conn := range kept {
				must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
				exchange(t, conn, 1<<16)
			}
			for _, network := range outsideVariants {
				if by := client.askMany(t, network, n.nodePort(), 40); by[here.addr()] == 0 || by[there.addr()] == 0 {
					t.Errorf("%s: answered by %v, want both", network, by)
				}
			}
		}
		must(t, n.dp.Close())
		expect()
		n.load()
		expect()
		n.openOutside(n.nodePort(), false, here, there)
		if writes := n.dp.Writes(); writes != 0 {
			t.Errorf("the next agent has written to maps %d times", writes)
		}
		must(t, n.dp.Frontends().Prune(t.Context(), values([]lb.Frontend(nil)), all))
		if _, err := client.ns.dial(t, "tcp", n.nodePort()); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("a port that is no service's any more answers %v, want %v", err, unix.ECONNREFUSED)
		}
	})
}

// Traffic that is forwarded to another node is encrypted like pod traffic.
func TestOutsideInWireGuard(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newEncryptedMesh(t, 1, 2)
	m.learnRanges()
	n := m.nodes[0]
	client := newClient(t, m)
	there := m.nodes[1].addPod(301).serveIdentify()
	n.openOutside(n.nodePort(), false, there)
	for _, network := range outsideVariants {
		got, conn := client.ask(t, network, n.nodePort())
		if got.by != there.addr() || got.from.Addr() != n.podSide() {
			t.Errorf("%s: answered by %s, which saw %s", network, got.by, got.from)
		}
		if network == "tcp" {
			exchange(t, conn, 8<<20)
		}
		conn.Close()
	}
	if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
		t.Errorf("packets were dropped: %v", unwanted)
	}
}

// A backend may be a process on this or another node, such as a host-network pod.
func TestOutsideToNodesThemselves(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1)
		n := m.nodes[0]
		client := newClient(t, m)
		for _, other := range m.nodes {
			other.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(other.row.Address, 7080)) })
			backend := &pod{node: other, row: identity.Endpoint{Address: other.row.Address}}
			n.openOutside(n.nodePort(), false, backend)
			for _, network := range outsideVariants {
				got, conn := client.ask(t, network, n.nodePort())
				if got.by != other.row.Address {
					t.Errorf("%s: answered by %s, want %s", network, got.by, other.row.Address)
				}
				if network == "tcp" {
					exchange(t, conn, 1<<20)
				}
				conn.Close()
			}
			n.deleteOutsideTarget(backend)
		}
	})
}

// Another node's pods can use this node's node port too, with any backend.
func TestNodePortFromPods(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	for name, opts := range map[string]options{
		"IPv4": {outside: true},
		"IPv6": {outside: true, underlay6: true, ranges: []int{6}},
	} {
		t.Run(name, func(t *testing.T) {
			m := newPodsMesh(t, opts, 1, 1, 2)
			n := m.nodes[0]
			clients := m.nodes[1].addPod(300)
			client := externalHost{ns: clients.ns, addr: clients.addr()}
			for _, served := range m.nodes[:2] {
				served.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(served.row.Address, 7080)) })
			}
			for where, c := range map[string]struct {
				backend *pod
				from    netip.Addr
			}{
				"the node that is asked":   {n.addPod(301).serveIdentify(), client.addr},
				"the client's node":        {m.nodes[1].addPod(301).serveIdentify(), n.podSide()},
				"a third node":             {m.nodes[2].addPod(301).serveIdentify(), n.podSide()},
				"a node itself":            {&pod{node: n, row: identity.Endpoint{Address: n.row.Address}}, client.addr},
				"the client's node itself": {&pod{node: m.nodes[1], row: identity.Endpoint{Address: m.nodes[1].row.Address}}, n.podSide()},
			} {
				n.openOutside(n.nodePort(), false, c.backend)
				for _, network := range outsideVariants {
					got, conn := client.ask(t, network, n.nodePort())
					if got.by != c.backend.addr() || got.from.Addr() != c.from {
						t.Errorf("backend on %s, %s: answered by %s, which saw %s; want %s and %s",
							where, network, got.by, got.from.Addr(), c.backend.addr(), c.from)
					}
					if network == "tcp" {
						exchange(t, conn, 1<<20)
					}
					conn.Close()
				}
				n.deleteOutsideTarget(c.backend)
			}
			if _, err := client.ns.dial(t, "tcp", n.nodePort()); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("without a backend the client gets %v, want %v", err, unix.ECONNREFUSED)
			}
			if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
				t.Errorf("packets were dropped: %v", unwanted)
			}
		})
	}
}

// A client that sends datagrams to a closed backend port gets the ICMP error.
func TestErrorsGoOutside(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 2)
		n := m.nodes[0]
		client := newClient(t, m)
		for where, deaf := range map[string]*pod{"same node": n.addPod(300), "other node": m.nodes[1].addPod(300)} {
			n.openOutside(n.nodePort(), false, deaf)
			conn, err := client.ns.dial(t, "udp", n.nodePort())
			must(t, err)
			conn.Write([]byte("?"))
			if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("%s: the client hears %v, want %v", where, err, unix.ECONNREFUSED)
			}
			conn.Close()
			n.deleteOutsideTarget(deaf)
		}
	})
}

// Clients learn the path MTU to another node, and backends learn that to a
// client behind a narrow link.
func TestOutsidePathMTU(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 2)
		n := m.nodes[0]
		router := newClient(t, m)
		n.computeChecksums()
		backends := map[string]*pod{
			"same node": n.addPod(300).serveIdentify(), "other node": m.nodes[1].addPod(300).serveIdentify(),
		}
		t.Run("to another node", func(t *testing.T) {
			n.openOutside(n.nodePort(), false, backends["other node"])
			conn, err := router.ns.dial(t, "udp", n.nodePort())
			must(t, err)
			defer conn.Close()
			onSocket(t, conn, func(fd int) error { return discoverMTU(fd, n.row.Address) })
			testenv.Eventually(t, "the client learns that its datagrams are too large", func() bool {
				_, err := conn.Write(make([]byte, underlayMTU-headerLen(n.row.Address)-8))
				return errors.Is(err, unix.EMSGSIZE)
			})
			n.deleteOutsideTarget(backends["other node"])
		})
		const narrow = 1300
		client := router.behind(t, n, narrow)
		for where, backend := range backends {
			t.Run("from "+where, func(t *testing.T) {
				n.openOutside(n.nodePort(), false, backend)
				got, conn := client.ask(t, "tcp", n.nodePort())
				defer conn.Close()
				exchange(t, conn, 4<<20)
				if mtu := backend.mtuTo(got.from.Addr()); mtu != narrow {
					t.Errorf("the backend sends packets of up to %d bytes, want %d", mtu, narrow)
				}
				n.deleteOutsideTarget(backend)
			})
		}
	})
}

// mtuTo returns the pod's current path MTU to an address, in bytes.
func (p *pod) mtuTo(a netip.Addr) (mtu int) {
	t := p.node.mesh.t
	t.Helper()
	p.ns.do(t, func() {
		routes, err := netlink.RouteGet(a.AsSlice())
		must(t, err)
		for _, r := range routes {
			mtu = r.MTU
		}
	})
	return mtu
}

// discoverMTU forbids fragmentation of a socket's datagrams.
func discoverMTU(fd int, family netip.Addr) error {
	if family.Is6() {
		return unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_DO)
	}
	return unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO)
}

// behind turns this machine into a router and connects a new one to it, by a
// link whose MTU the new machine does not know.
func (c externalHost) behind(t *testing.T, n *node, mtu int) externalHost {
	t.Helper()
	near := netip.MustParseAddr("192.0.2.1")
	far := netip.MustParseAddr("192.0.2.2")
	bits := 24
	everything := netip.MustParsePrefix("0.0.0.0/0")
	if c.addr.Is6() {
		near = netip.MustParseAddr("2001:db8::1")
		far = netip.MustParseAddr("2001:db8::2")
		bits = 64
		everything = netip.MustParsePrefix("::/0")
	}
	machine := externalHost{ns: newNamespace(t), addr: far}
	address := func(link string, a netip.Addr) netlink.Link {
		l, err := netlink.LinkByName(link)
		must(t, err)
		must(t, netlink.AddrAdd(l, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(a, bits)), Flags: unix.IFA_F_NODAD}))
		return l
	}
	c.ns.do(t, func() {
		sysctl(t, "net/ipv4/ip_forward", "1")
		sysctl(t, "net/ipv6/conf/all/forwarding", "1")
		must(t, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: attrs("narrow"), PeerName: "eth0", PeerNamespace: netlink.NsFd(int(machine.ns.handle)),
		}))
		must(t, netlink.LinkSetMTU(address("narrow", near), mtu))
		up(t, "narrow")
	})
	machine.ns.do(t, func() {
		up(t, "lo")
		up(t, "eth0")
		must(t, netlink.RouteAdd(&netlink.Route{
			LinkIndex: address("eth0", far).Attrs().Index, Dst: ipNet(everything), Gw: near.AsSlice(), MTU: mtu,
			AdvMSS: underlayMTU - headerLen(far) - 20,
		}))
	})
	n.ns.do(t, func() {
		eth0, err := netlink.LinkByName("eth0")
		must(t, err)
		must(t, netlink.RouteAdd(&netlink.Route{
			LinkIndex: eth0.Attrs().Index, Dst: ipNet(netip.PrefixFrom(far, bits).Masked()), Gw: c.addr.AsSlice(),
		}))
	})
	awaitReady(t, c.ns, machine.ns)
	testenv.Eventually(t, "the machine behind the router reaches the node", func() bool {
		_, err := machine.ns.dial(t, "tcp", netip.AddrPortFrom(n.row.Address, 9))
		return errors.Is(err, unix.ECONNREFUSED)
	})
	return machine
}

// When the NAT ports run out, new connections are rejected and counted. Existing
// ones continue, and other clients still get ports.
func TestPortsForOutsideRunOut(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newOutsideMesh(t, options{}, 1, 1)
	n := m.nodes[0]
	client := newClient(t, m)
	n.ns.do(t, func() { sysctl(t, "net/ipv4/ip_local_port_range", "1500 64400") }) // leaves 1135
	n.restart()
	n.openOutside(n.nodePort(), false, m.nodes[1].addPod(300).serveIdentify())
	_, kept := client.ask(t, "tcp", n.nodePort())
	defer kept.Close()
	ports := make(map[uint16]bool)
	for range 4000 {
		var conn net.Conn
		client.ns.do(t, func() { conn, _ = net.DialTimeout("tcp", n.nodePort().String(), 200*time.Millisecond) })
		if conn == nil && n.drops(datapath.DropNoNATPort) == 0 {
			continue // the machine is slow
		}
		if conn == nil {
			break
		}
		got, err := readServedBy(conn)
		must(t, err)
		// It stays open, because the port of a closed connection may be reused.
		t.Cleanup(func() { conn.Close() })
		if port := got.from.Port(); port <= 64400 || ports[port] {
			t.Fatalf("a connection has port %d, after %d others", port, len(ports))
		}
		ports[got.from.Port()] = true
	}
	if len(ports) < 500 || n.drops(datapath.DropNoNATPort) == 0 {
		t.Errorf("%d connections got through, and then %d packets were dropped for want of a port",
			len(ports), n.drops(datapath.DropNoNATPort))
	}
	if u := n.tableUsage("nat-ports"); u.Used <= len(ports) || u.Capacity != 1135 || u.Lost == 0 || u.Heaviest != client.addr {
		t.Errorf("the usage is %+v, want %d of 1135 ports at %s, and rejections", u, len(ports)+1, client.addr)
	}
	if problems := strings.Join(n.dp.Problems().Messages(), "\n"); !strings.Contains(problems, "only 1135 source ports") {
		t.Errorf("the problems are %q, want the small range named", problems)
	}
	m.nodes[1].addPod(301).client().askMany(t, "tcp", n.nodePort(), 20)
	exchange(t, kept, 1<<20)
}

// A node on an IPv4 underlay also serves an IPv6 address, using its second pod
// range.
func TestSecondFamilyFromOutside(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newOutsideMesh(t, options{ranges: []int{4, 6}}, 1, 1)
	for _, n := range m.nodes {
		for _, owner := range m.nodes {
			row := owner.podRange()
			row.Prefix = owner.row.PodCIDRs[1]
			must(t, n.dp.Addresses().Update(t.Context(), row))
		}
	}
	n := m.nodes[0]
	client := newClient(t, m)
	own := netip.MustParseAddr("2001:db8::2")
	at := netip.MustParseAddrPort("[2001:db8::1]:80")
	for ns, a := range map[namespace]netip.Addr{n.ns: at.Addr(), client.ns: own} {
		ns.do(t, func() {
			sysctl(t, "net/ipv6/conf/eth0/disable_ipv6", "0")
			eth0, err := netlink.LinkByName("eth0")
			must(t, err)
			must(t, netlink.AddrAdd(eth0, &netlink.Addr{
				IPNet: ipNet(netip.PrefixFrom(a, 64)), Flags: unix.IFA_F_NODAD,
			}))
		})
		awaitReady(t, ns)
	}
	for _, c := range []struct {
		pod  *pod
		from netip.Addr
	}{{n.addPod(300), own}, {m.nodes[1].addPod(300), n.row.PodSides()[1]}} {
		c.pod.row.Address = c.pod.row.Address6
		c.pod.serveIdentify()
		n.openOutside(at, false, c.pod)
		for _, network := range outsideVariants {
			got, conn := client.ask(t, network, at)
			if got.by != c.pod.addr() || got.from.Addr() != c.from {
				t.Errorf("%s: answered by %s, which saw %s; want %s and %s",
					network, got.by, got.from.Addr(), c.pod.addr(), c.from)
			}
			if network == "tcp" {
				exchange(t, conn, 1<<20)
			}
			conn.Close()
		}
		n.deleteOutsideTarget(c.pod)
	}
}

// The kernel does not know about node ports, so a node may use one as a source
// port. It must get its response, and external clients must still be served.
func TestAnswersToAPortOfAService(t *testing.T) {
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1)
		n := m.nodes[0]
		client := newClient(t, m)
		client.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(client.addr, 53)) })
		at := netip.AddrPortFrom(n.row.Address, 40000)
		served := n.addPod(300).serveIdentify()
		n.openOutside(at, false, served)
		for _, network := range outsideVariants {
			var own net.Conn
			n.ns.do(t, func() {
				d := net.Dialer{LocalAddr: net.UDPAddrFromAddrPort(at), Timeout: packetTimeout}
				if network == "tcp" {
					d.LocalAddr = net.TCPAddrFromAddrPort(at)
				}
				var err error
				own, err = d.Dial(network, netip.AddrPortFrom(client.addr, 53).String())
				must(t, err)
			})
			if t.Failed() {
				return
			}
			for range 2 {
				if network == "udp" {
					own.Write([]byte("?"))
					must(t, own.SetReadDeadline(time.Now().Add(packetTimeout)))
				}
				if got, err := readServedBy(own); err != nil || got.from != at {
					t.Errorf("%s: the machine outside answered %+v, %v; want that it saw %s", network, got, err, at)
				}
				if network == "tcp" {
					break
				}
				if got, conn := client.ask(t, network, at); got.by != served.addr() {
					t.Errorf("%s: answered by %s, want %s", network, got.by, served.addr())
				} else {
					conn.Close()
				}
			}
			own.Close()
		}
		if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
			t.Errorf("packets were dropped: %v", unwanted)
		}
	})
}

// A backend that closes first keeps each port in TIME-WAIT, and may then reject another
// client's SYN. So NAT uses no port twice while others are free.
func TestNATAvoidsPortsInTimeWait(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	m := newOutsideMesh(t, options{}, 1, 1)
	n := m.nodes[0]
	client := newClient(t, m)
	n.ns.do(t, func() { sysctl(t, "net/ipv4/ip_local_port_range", "1500 64400") }) // leaves 1135
	n.restart()
	backends := []*pod{m.nodes[1].addPod(300).serveIdentify(), m.nodes[1].addPod(300).serveIdentify()}
	n.openOutside(n.nodePort(), false, backends...)

	// More connections than ports, so each backend needs a sequence of its own.
	used := map[servedBy]bool{}
	for i := range 1200 {
		got, conn := client.ask(t, "tcp", n.nodePort())
		conn.Close()
		if used[got] {
			t.Fatalf("connection %d reaches %s from %s again", i, got.by, got.from)
		}
		used[got] = true
		if i%100 == 99 {
			must(t, n.dp.TendConnections(30*time.Second)) // The entries expire long before TIME-WAIT.
		}
	}
}
