package datapath_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/internal/dev/testenv"

	"github.com/cilium/ebpf/features"
	"github.com/vishvananda/netlink"
)

// echo runs a TCP and UDP echo server on the pod's port 7000 until the test ends.
func (p *pod) echo() netip.AddrPort {
	t := p.node.mesh.t
	t.Helper()
	at := netip.AddrPortFrom(p.addr(), 7000)
	p.ns.do(t, func() { serveEcho(t, at) })
	return at
}

func serveEcho(t testing.TB, at netip.AddrPort) {
	t.Helper()
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	must(t, err)
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	must(t, err)
	if t.Failed() {
		return
	}
	t.Cleanup(func() { tcp.Close(); udp.Close() })
	go func() {
		for {
			conn, err := tcp.Accept()
			if err != nil {
				return
			}
			go func() { defer conn.Close(); io.Copy(conn, conn) }()
		}
	}()
	go func() {
		buf := make([]byte, 65536)
		for {
			n, from, err := udp.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			udp.WriteToUDPAddrPort(buf[:n], from)
		}
	}()
}

// packetTimeout bounds the wait for an expected packet. silenceTimeout is the
// wait for one that must not arrive, and covers a SYN retransmission.
const (
	packetTimeout  = 30 * time.Second
	silenceTimeout = 2 * time.Second
)

// dial connects from the namespace.
func (n namespace) dial(t testing.TB, network string, to netip.AddrPort) (conn net.Conn, err error) {
	t.Helper()
	n.do(t, func() {
		if conn, err = net.DialTimeout(network, to.String(), packetTimeout); err == nil {
			conn.SetDeadline(time.Now().Add(packetTimeout))
		}
	})
	return conn, err
}

// connects reports whether a server that should be unreachable accepts a
// connection.
func (n namespace) connects(t testing.TB, to netip.AddrPort) (connected bool) {
	t.Helper()
	n.do(t, func() {
		if conn, err := net.DialTimeout("tcp", to.String(), silenceTimeout); err == nil {
			conn.Close()
			connected = true
		}
	})
	return connected
}

// dropsSYN expects the node to drop a connection's first packet for the reason. On
// a busy machine a dial can run out of time before it has sent any, so it dials
// until a drop is counted.
func (n *node) dropsSYN(t *testing.T, what string, from namespace, to netip.AddrPort, reason string) {
	t.Helper()
	before := n.drops(reason)
	connected := false
	testenv.Eventually(t, what+": a drop is counted as "+reason, func() bool {
		from.do(t, func() {
			if conn, err := net.DialTimeout("tcp", to.String(), 200*time.Millisecond); err == nil {
				conn.Close()
				connected = true
			}
		})
		return connected || n.drops(reason) > before
	})
	if connected {
		t.Errorf("%s: %s is reached", what, to)
	}
}

// exchange sends size random bytes and expects them back.
func exchange(t testing.TB, conn net.Conn, size int) {
	t.Helper()
	sent := make([]byte, size)
	rand.Read(sent)
	go conn.Write(sent)
	got := make([]byte, size)
	if _, err := io.ReadFull(conn, got); err != nil {
		t.Fatalf("%s %s → %s: %v", conn.LocalAddr().Network(), conn.LocalAddr(), conn.RemoteAddr(), err)
	}
	if !bytes.Equal(sent, got) {
		t.Fatalf("%s → %s: the echo differs from what was sent", conn.LocalAddr(), conn.RemoteAddr())
	}
}

// reach exchanges data over TCP and UDP.
func (n namespace) reach(t testing.TB, to netip.AddrPort) {
	t.Helper()
	for network, size := range map[string]int{"tcp": 1 << 20, "udp": 1000} {
		conn, err := n.dial(t, network, to)
		if err != nil {
			t.Fatal(err)
		}
		exchange(t, conn, size)
		if tcp, ok := conn.(*net.TCPConn); ok {
			// Wait for both ends to close: a late FIN would count as a drop
			// under whichever rules the test enables next.
			must(t, tcp.CloseWrite())
			if _, err := tcp.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("%s has not ended the connection: %v", to, err)
			}
		}
		conn.Close()
	}
}

// hasTCX reports whether the kernel is 6.6 or later.
func hasTCX() bool {
	version, err := features.LinuxVersionCode()
	return err == nil && version >= 6<<16|6<<8
}

// eachAttachment runs a test with the attach mode that agents use, and in the
// release tier with clsact too.
func eachAttachment(t *testing.T, test func(t *testing.T, opts options)) {
	if hasTCX() {
		t.Run("tcx", func(t *testing.T) { test(t, options{}) })
		if !testenv.Includes(t, testenv.TierRelease) {
			return
		}
	}
	t.Run("clsact", func(t *testing.T) { test(t, options{clsact: true}) })
}

func TestPodsReachPods(t *testing.T) {
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 1, 2)
		client := m.nodes[0].addPod(300)
		for name, n := range map[string]*node{
			"same node": m.nodes[0], "same cluster": m.nodes[1], "other cluster": m.nodes[2],
		} {
			t.Run(name, func(t *testing.T) { client.ns.reach(t, n.addPod(301).echo()) })
		}
		want := map[bool]string{false: "tcx", true: "clsact"}[opts.clsact]
		got := m.nodes[0].dp.Attach()
		if got != want {
			t.Errorf("programs are attached by %s, not %s", got, want)
		}
	})
}

func TestNodesAndPodsReachEachOther(t *testing.T) {
	t.Parallel()
	bothFamilies(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		pods := [2]*pod{m.nodes[0].addPod(300), m.nodes[1].addPod(300)}
		for i, n := range m.nodes {
			at := netip.AddrPortFrom(n.row.Address, 7000)
			n.ns.do(t, func() { serveEcho(t, at) })
			t.Run("node to own pod", func(t *testing.T) { n.ns.reach(t, pods[i].echo()) })
			t.Run("pod to own node", func(t *testing.T) { pods[i].ns.reach(t, at) })
		}
		t.Run("node to remote pod", func(t *testing.T) {
			m.nodes[0].ns.reach(t, netip.AddrPortFrom(pods[1].addr(), 7000))
		})
		// Nothing masquerades the request on the network, so the reply takes the tunnel.
		t.Run("pod to remote node", func(t *testing.T) {
			m.nodes[0].ns.do(t, func() { sysctl(t, "net/ipv6/conf/all/forwarding", "1") })
			pods[0].ns.reach(t, netip.AddrPortFrom(m.nodes[1].row.Address, 7000))
		})
	})
}

// Dual-stack pods reach each other over both families, on an underlay of either.
func TestDualStackPods(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string]options{
		"IPv4 underlay": {ranges: []int{4, 6}},
		"IPv6 underlay": {ranges: []int{4, 6}, underlay6: true},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, opts, 1, 2)
			client := m.nodes[0].addPod(300)
			neighbour := m.nodes[0].addPod(301)
			remote := m.nodes[1].addPod(301)
			for _, server := range []*pod{neighbour, remote} {
				server.echo()
				at := netip.AddrPortFrom(server.row.Address6, 7000)
				server.ns.do(t, func() { serveEcho(t, at) })
				client.ns.reach(t, netip.AddrPortFrom(server.addr(), 7000))
				client.ns.reach(t, at)
			}
			m.nodes[0].ns.do(t, func() { must(t, m.nodes[0].dp.Endpoints().Delete(t.Context(), client.row)) })
			if client.ns.connects(t, netip.AddrPortFrom(remote.row.Address6, 7000)) {
				t.Error("the pod still reaches others by IPv6 after its deletion")
			}
		})
	}
}

// A node may have only an IPv6 pod range on an underlay of either family. Its
// pods then have no IPv4.
func TestPodWithIPv6Alone(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{ranges: []int{6}}, 1, 2)
	client := m.nodes[0].addPod(300)
	server := m.nodes[1].addPod(301)
	client.ns.reach(t, server.echo())
	client.ns.do(t, func() {
		link, err := netlink.LinkByName("eth0")
		must(t, err)
		addrs, err := netlink.AddrList(link, netlink.FAMILY_V4)
		must(t, err)
		routes, err := netlink.RouteList(link, netlink.FAMILY_V4)
		must(t, err)
		if len(addrs)+len(routes) != 0 {
			t.Errorf("the pod has IPv4 addresses %v and routes %v", addrs, routes)
		}
	})
	if unwanted := unwantedDrops(m.nodes[0], m.nodes[1]); len(unwanted) != 0 {
		t.Errorf("packets were dropped: %v", unwanted)
	}
}

// unwantedDrops returns the nodes' drops, excluding packets that kernels send
// on their own.
func unwantedDrops(nodes ...*node) map[string]uint64 {
	unwanted := make(map[string]uint64)
	for _, n := range nodes {
		for reason, packets := range n.dropped() {
			if reason != datapath.DropIPv6LinkLocal {
				unwanted[reason] += packets
			}
		}
	}
	return unwanted
}

// countLost sends n datagrams in sequence, and counts the missing responses. It
// allows wait for late ones on a slow machine.
func countLost(t *testing.T, from namespace, to netip.AddrPort, n int, wait time.Duration) int {
	t.Helper()
	conn, err := from.dial(t, "udp", to)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	// A datagram that misses the write deadline would count as lost.
	must(t, conn.SetWriteDeadline(time.Time{}))
	answers := 0
	buf := make([]byte, 8)
	for range n {
		if _, err := conn.Write([]byte("ping")); err != nil {
			t.Fatal(err)
		}
		conn.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
		if _, err := conn.Read(buf); err == nil {
			answers++
		}
	}
	conn.SetReadDeadline(time.Now().Add(wait))
	for answers < n {
		if _, err := conn.Read(buf); errors.Is(err, os.ErrDeadlineExceeded) {
			break
		} else if err == nil {
			answers++
		}
	}
	return n - answers
}
