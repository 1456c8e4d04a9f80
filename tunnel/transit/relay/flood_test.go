package relay_test

import (
	"crypto/tls"
	"net"
	"net/netip"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/bubble"
	"causeway/tunnel/transit/internal/wire"
)

// newTarget returns a transit node whose peer west is stopped, and
// west's key.
func newTarget(t *testing.T) (target *node, west *cluster, key wire.Key) {
	east := newCluster(t, "east", 1, 1, 1, true)
	west = newCluster(t, "west", 2, 1, 1, false)
	west.nodes[0].stop()
	join(west, east, east.nodes[0].exposed().String())
	key = wire.LinkKey(east.peers[west].Keys[0], "west")
	_, err := openLink(t, east.nodes[0], key, wire.Request{Purpose: wire.ForData})
	must(t, err)
	return east.nodes[0], west, key
}

// observedConn records a connection's first write, and calls delay before it
// returns the first response.
type observedConn struct {
	net.Conn
	first []byte
	delay func()
}

func (s *observedConn) Write(b []byte) (int, error) {
	if s.first == nil {
		s.first = append(s.first, b...)
	}
	return s.Conn.Write(b)
}

func (s *observedConn) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if delay := s.delay; delay != nil {
		s.delay = nil
		delay()
	}
	return n, err
}

func dialFrom(t *testing.T, source string, to *node) *observedConn {
	t.Helper()
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}).Dial("tcp", to.exposed().String())
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return &observedConn{Conn: conn}
}

func TestPeerConnectsWhileAStrangerWithItsKeyIDFloods(t *testing.T) {
	t.Parallel()
	target, west, key := newTarget(t)
	request := wire.Request{Purpose: wire.ForData}
	open := func(conn net.Conn, key wire.Key) error {
		_, _, err := wire.Open(t.Context(), conn, key, request)
		return err
	}
	// The unauthenticated client has a ClientHello of the peer, and one made
	// from the ID alone.
	captured := dialFrom(t, "127.0.0.1", target)
	forged := dialFrom(t, "127.0.0.1", target)
	must(t, open(captured, key))
	if open(forged, wire.Key{ID: key.ID}) == nil {
		t.Fatal("the key's ID opened a link")
	}
	var held []net.Conn
	flood := func() {
		for ; len(held) > 600; held = held[1:] {
			held[0].Close()
		}
		for range 200 {
			for _, hello := range [][]byte{captured.first, forged.first, nil} {
				conn := dialFrom(t, "127.0.0.1", target)
				_, _ = conn.Write(hello) // It may be closed already.
				held = append(held, conn)
			}
		}
	}
	// A handshake must start after a flood and outlast another. Only a machine
	// that is too slow for the handshake timeout gets more tries.
	survives := func(who, source string, handshake func(net.Conn) error) {
		testenv.Eventually(t, who+" connects", func() bool {
			flood()
			began := time.Now()
			conn := dialFrom(t, source, target)
			conn.delay = flood
			err := handshake(conn)
			if err != nil && time.Since(began) < 4*time.Second {
				t.Fatalf("%s: %v", who, err)
			}
			return err == nil
		})
	}
	// Behind a load balancer, the peer has the same address as the flood.
	survives("the peer", "127.0.0.1", func(conn net.Conn) error { return open(conn, key) })
	survives("a peer without a fresh proof", "127.0.0.2", func(conn net.Conn) error {
		config, err := key.TLS(true)
		must(t, err)
		_, err = wire.Ask(t.Context(), tls.Client(conn, config), request)
		return err
	})

	west.nodes[0].start()
	testenv.Eventually(t, "the peer's own process has all links", func() bool {
		flood()
		return len(west.nodes[0].client.Status().Peer("east").Links) == 3
	})
}

func TestStrangerWithAKeyIDHoldsFewConnections(t *testing.T) {
	t.Parallel()
	target, _, key := newTarget(t)
	captured := dialFrom(t, "127.0.0.1", target)
	_, _, err := wire.Open(t.Context(), captured, key, wire.Request{Purpose: wire.ForData})
	must(t, err)
	// Each connection waits for its response, so none is anonymous for long.
	for i := range 1000 {
		conn := dialFrom(t, "127.0.0.1", target)
		_, err := conn.Write(captured.first)
		must(t, err)
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			target.awaitDrops("over-limit", 1)
			return
		}
		if i > 256 && target.client.Status().Drops["over-limit"] > 0 {
			return // A slow machine evicts the oldest instead.
		}
	}
	t.Error("1,000 replayed ClientHellos all got a response")
}

// udpDialer performs the UDP handshake step by step.
type udpDialer struct {
	t              *testing.T
	conn           *net.UDPConn
	to             netip.AddrPort
	hello, welcome *wire.Handshake
}

func (d *udpDialer) exchange(request []byte) []byte {
	d.t.Helper()
	_, err := d.conn.WriteToUDPAddrPort(request, d.to)
	must(d.t, err)
	must(d.t, d.conn.SetReadDeadline(time.Now().Add(testTimeout)))
	buf := make([]byte, 1500)
	n, err := d.conn.Read(buf)
	must(d.t, err)
	return buf[:n]
}

func greet(t *testing.T, to *node, hello *wire.Handshake) *udpDialer {
	t.Helper()
	d := &udpDialer{t: t, conn: listenUDP(t), to: to.exposed(), hello: hello}
	d.welcome, _ = wire.AsHandshake(d.exchange(hello[:]))
	return d
}

// confirm fails the test unless the session's first frame gets a response.
func (d *udpDialer) confirm(key wire.Key) {
	d.t.Helper()
	sealer, _ := wire.NewSession(key, d.hello, d.welcome, true)
	ping := wire.Single(make([]byte, 8))
	sealer.Seal(wire.Header{Kind: wire.Ping}, ping)
	d.exchange(ping.Bytes)
}

func TestReplayedHellosDisplaceNoSession(t *testing.T) {
	t.Parallel()
	target, _, key := newTarget(t)
	recent := func() *wire.Handshake { return wire.NewHello(key, 1, wire.Greeting{Node: "node1"}) }
	undated := func() (hello *wire.Handshake) {
		bubble.Test(t, func(*testing.T) { hello = recent() }) // in the year 2000
		return hello
	}
	overtaken := recent()
	greet(t, target, overtaken)
	greet(t, target, overtaken).confirm(key)

	var captured, archived []*wire.Handshake
	for range 100 {
		captured = append(captured, greet(t, target, recent()).hello, greet(t, target, undated()).hello)
		archived = append(archived, undated()) // from before the process started
	}
	outsider := listenUDP(t)
	replay := func(hellos []*wire.Handshake) {
		for i, hello := range hellos {
			_, err := outsider.WriteToUDPAddrPort(hello[:], target.exposed())
			must(t, err)
			if i%50 == 49 {
				greet(t, target, recent()) // Its welcome shows that the earlier ones were handled.
			}
		}
	}
	current := greet(t, target, recent())
	skewed := greet(t, target, undated())
	replay(captured)
	skewed.confirm(key)
	replay(archived)
	current.confirm(key)
}
