package relay_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	testport "causeway/internal/dev/testenv/port"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/relay"
)

// testTimeout is generous, because the tests check behavior and not speed.
const testTimeout = 30 * time.Second

// node runs a real transit process and its client on loopback. Plain UDP
// sockets stand in for kernel WireGuard.
type node struct {
	t         testing.TB
	cluster   *cluster
	dir       string
	self      transit.Self
	client    *transit.Client
	wireGuard [2]*net.UDPConn
	stop      func()
}

type cluster struct {
	name string
	id   uint8
	// The first relays nodes are transit nodes.
	nodes    []*node
	relays   int
	peers    map[*cluster]*transit.Peer
	guests   []transit.Guest
	services map[transit.Service][]string
	proxy    *transit.Proxy
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func secret() []byte { return []byte(rand.Text()) }

func listenUDP(t testing.TB) *net.UDPConn {
	t.Helper()
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

func addressOf(conn *net.UDPConn) netip.AddrPort { return conn.LocalAddr().(*net.UDPAddr).AddrPort() }

// newCluster starts nodes named node1, node2 and so on, as in every other cluster.
func newCluster(t testing.TB, name string, id uint8, nodes, relays int, exposed bool) *cluster {
	c := &cluster{name: name, id: id, relays: relays, peers: map[*cluster]*transit.Peer{}}
	for i := range nodes {
		// The directory of t.TempDir can be too long for a Unix socket.
		dir, err := os.MkdirTemp("", "transit")
		must(t, err)
		t.Cleanup(func() { os.RemoveAll(dir) })
		n := &node{t: t, cluster: c, dir: dir, wireGuard: [2]*net.UDPConn{listenUDP(t), listenUDP(t)}}
		n.self = transit.Self{
			Cluster: name, Node: fmt.Sprint("node", i+1), Address: netip.MustParseAddr("127.0.0.1"),
			ClusterPort: testport.Claim(t), ForwardPort: testport.Claim(t),
			WireGuardPorts: [2]uint16{addressOf(n.wireGuard[0]).Port(), addressOf(n.wireGuard[1]).Port()},
		}
		if exposed {
			n.self.Port = testport.Claim(t)
		}
		n.client, err = transit.NewClient(dir, n.self)
		must(t, err)
		c.nodes = append(c.nodes, n)
	}
	c.configure()
	for _, n := range c.nodes {
		n.start()
	}
	return c
}

func (n *node) start() {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	log := slog.New(slog.NewTextHandler(n.t.Output(), nil)).With("node", n.name())
	tasks.Go(func() {
		if err := relay.Run(ctx, n.dir, log); err != nil {
			n.t.Error(err)
		}
	})
	tasks.Go(func() {
		for ctx.Err() == nil {
			_ = n.client.Follow(ctx)
			time.Sleep(10 * time.Millisecond)
		}
	})
	n.stop = func() {
		cancel()
		tasks.Wait()
		n.client.SetStatus(transit.Status{})
	}
	n.t.Cleanup(n.stop)
}

func (n *node) name() transit.Node { return transit.Node{Cluster: n.self.Cluster, Node: n.self.Node} }

func (n *node) exposed() netip.AddrPort { return netip.AddrPortFrom(n.self.Address, n.self.Port) }

func (n *node) config() *transit.Config {
	c := n.cluster
	cfg := &transit.Config{Guests: c.guests, Services: c.services, Proxy: c.proxy}
	for i, m := range c.nodes {
		member := transit.Member{
			Name: m.self.Node, Key: m.client.PublicKey(),
			Address: netip.AddrPortFrom(m.self.Address, m.self.ClusterPort),
		}
		cfg.Nodes = append(cfg.Nodes, member)
		if i < c.relays {
			cfg.Relays = append(cfg.Relays, member)
		}
	}
	for other, peer := range c.peers {
		cfg.Peers = append(cfg.Peers, *peer)
		for _, m := range other.nodes {
			n.client.Endpoint(m.name(), 0)
		}
	}
	return cfg
}

func (c *cluster) configure() {
	for _, n := range c.nodes {
		must(n.t, n.client.Configure(n.config()))
	}
}

// join makes dialer dial listener at an address.
func join(dialer, listener *cluster, address string) {
	keys := [][]byte{secret()}
	dialer.peers[listener] = &transit.Peer{
		Cluster: listener.name, ID: listener.id, Keys: keys, Addresses: []string{address},
	}
	listener.peers[dialer] = &transit.Peer{Cluster: dialer.name, ID: dialer.id, Keys: keys}
	dialer.configure()
	listener.configure()
}

// pair is two clusters of two transit nodes and one other node each. West dials
// east through a load balancer.
type pair struct {
	east, west *cluster
	balancer   *balancer
}

func newPair(t testing.TB) pair {
	p := pair{east: newCluster(t, "east", 1, 3, 2, true), west: newCluster(t, "west", 2, 3, 2, false)}
	p.balancer = newBalancer(t, p.east.nodes[0].exposed(), p.east.nodes[1].exposed())
	join(p.west, p.east, p.balancer.address.String())
	p.awaitLinks(t)
	return p
}

// awaitLinks waits for every kind of link between all transit nodes.
func (p pair) awaitLinks(t testing.TB) {
	t.Helper()
	var linked bool
	defer func() {
		if linked {
			return
		}
		for _, ends := range [][2]*cluster{{p.east, p.west}, {p.west, p.east}} {
			for _, n := range ends[0].nodes[:2] {
				t.Logf("links of %v: %+v", n.name(), n.client.Status().Peer(ends[1].name).Links)
			}
		}
	}()
	for _, ends := range [][2]*cluster{{p.east, p.west}, {p.west, p.east}} {
		for _, n := range ends[0].nodes[:2] {
			testenv.Eventually(t, fmt.Sprint(n.name(), " has six links"), func() bool {
				up := map[string]bool{}
				for _, l := range n.client.Status().Peer(ends[1].name).Links {
					if l.Up {
						up[fmt.Sprint(l.Transport, l.Control, l.Remote)] = true
					}
				}
				return len(up) == 6
			})
		}
		testenv.Eventually(t, "node3 has two ways", func() bool {
			return len(ends[0].nodes[2].client.Status().Peer(ends[1].name).Via) == 2
		})
	}
	linked = true
}

func (p pair) awaitTransport(t testing.TB, transport string) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprintf("the transport is %q", transport), func() bool {
		return p.west.nodes[2].client.Status().Peer("east").Transport == transport &&
			p.east.nodes[2].client.Status().Peer("west").Transport == transport
	})
}

// awaitTraffic waits until datagrams pass between the plain nodes, both ways.
func (p pair) awaitTraffic(t testing.TB) {
	t.Helper()
	testenv.Eventually(t, "datagrams pass", exchanges(p.west.nodes[2], p.east.nodes[2]))
}

func datagram(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.Read(b)
	b[0] = 4
	return b
}

func (n *node) send(slot uint8, to *node, toSlot uint8, b []byte) {
	_, err := n.wireGuard[slot].WriteToUDPAddrPort(b, n.client.Endpoint(to.name(), toSlot))
	must(n.t, err)
}

// receive waits for a particular datagram and returns its source.
func (n *node) receive(slot uint8, want []byte, timeout time.Duration) (from netip.AddrPort, ok bool) {
	must(n.t, n.wireGuard[slot].SetReadDeadline(time.Now().Add(timeout)))
	for buf := make([]byte, 1<<16); ; {
		size, from, err := n.wireGuard[slot].ReadFromUDPAddrPort(buf)
		if err != nil || bytes.Equal(buf[:size], want) {
			return from, err == nil
		}
	}
}

// exchanges returns a check that datagrams pass both ways. Each call sends the
// same one, so that a late arrival counts on a slow machine.
func exchanges(a, b *node) func() bool {
	probe := datagram(200)
	return func() bool { return a.delivers(b, probe) && b.delivers(a, probe) }
}

func (n *node) reaches(to *node) bool { return n.delivers(to, datagram(200)) }

func (n *node) delivers(to *node, b []byte) bool {
	n.send(0, to, 0, b)
	_, ok := to.receive(0, b, 100*time.Millisecond)
	return ok
}

// serve runs a TCP server that sends its name and then echoes.
func serve(t testing.TB, name string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				fmt.Fprintln(conn, name)
				_, _ = io.Copy(conn, conn)
			}()
		}
	}()
	return listener.Addr().String()
}

// serverOf returns the name that a stream's server sends.
func serverOf(t testing.TB, conn net.Conn) (name string) {
	t.Helper()
	t.Cleanup(func() { conn.Close() })
	must(t, conn.SetDeadline(time.Now().Add(testTimeout)))
	_, err := fmt.Fscanln(conn, &name)
	must(t, err)
	return name
}
