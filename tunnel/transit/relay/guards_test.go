package relay_test

import (
	"bytes"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// exchange sends datagrams from a new socket and returns the responses.
func exchange(t *testing.T, to netip.AddrPort, datagrams ...[]byte) (responses [][]byte) {
	t.Helper()
	conn := listenUDP(t)
	for _, b := range datagrams {
		_, err := conn.WriteToUDPAddrPort(b, to)
		must(t, err)
	}
	must(t, conn.SetReadDeadline(time.Now().Add(500*time.Millisecond)))
	for buf := make([]byte, 1<<16); ; {
		n, err := conn.Read(buf)
		if err != nil {
			return responses
		}
		responses = append(responses, bytes.Clone(buf[:n]))
	}
}

func (n *node) awaitDrops(reason string, least int) {
	n.t.Helper()
	testenv.Eventually(n.t, "drops are counted as "+reason, func() bool {
		return n.client.Status().Drops[reason] >= uint64(least)
	})
}

func TestStrangersGetNoResponse(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	target := p.east.nodes[0]
	link := p.east.peers[p.west].Keys[0]
	unknownNode, err := wire.NodeKey(bytes.Repeat([]byte{1}, 32), target.client.PublicKey(), "node3")
	must(t, err)
	ownNode, err := wire.NodeKey(p.east.nodes[2].client.Config().PrivateKey[:], target.client.PublicKey(), "node3")
	must(t, err)
	frame := datagram(300)
	copy(frame, []byte{byte(wire.Data), 0, 0, 0})
	// Each port rejects the keys of the other.
	for at, misplaced := range map[netip.AddrPort]wire.Key{
		target.exposed(): ownNode,
		netip.AddrPortFrom(target.self.Address, target.self.ClusterPort): wire.LinkKey(link, "west"),
	} {
		forged := wire.NewHello(wire.LinkKey(link, "west"), 1, wire.Greeting{})
		forged[40] ^= 1
		datagrams := [][]byte{{}, {0x10}, datagram(wire.HandshakeSize), frame, forged[:]}
		for _, key := range []wire.Key{
			misplaced, unknownNode, wire.LinkKey(secret(), "west"), wire.LinkKey(link, "east"),
		} {
			datagrams = append(datagrams, wire.NewHello(key, 1, wire.Greeting{})[:])
			conn, err := net.Dial("tcp", at.String())
			must(t, err)
			if _, _, err := wire.Open(t.Context(), conn, key,
				wire.Request{Purpose: wire.ForData}); !errors.Is(err, wire.ErrRejected) {
				t.Errorf("TLS to %s with a wrong key: %v", at, err)
			}
		}
		if responses := exchange(t, at, datagrams...); len(responses) > 0 {
			t.Errorf("%s responded with %x", at, responses)
		}
	}
	target.awaitDrops("unauthenticated", 20)
	target.awaitDrops("malformed", 4)

	// The forwarder serves only WireGuard's own ports.
	from := p.west.nodes[2]
	to := p.east.nodes[2]
	sent := datagram(200)
	exchange(t, from.client.Endpoint(to.name(), 0), sent)
	from.awaitDrops("unauthenticated", 1)
	if _, arrived := to.receive(0, sent, 100*time.Millisecond); arrived {
		t.Error("the forwarder relayed for another socket")
	}
}

func TestReplaysAreNotRelayedAndRedirectNothing(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	p.awaitTransport(t, transit.UDP)
	from := p.west.nodes[2]
	to := p.east.nodes[2]
	var sent []byte
	var frame captured
	var all [][]byte
	testenv.Eventually(t, "a relayed frame is captured", func() (found bool) {
		sent = datagram(200)
		all = nil
		from.send(0, to, 0, sent)
		if _, arrived := to.receive(0, sent, time.Second); !arrived {
			return false
		}
		p.balancer.change(func() {
			for _, c := range p.balancer.captured {
				if bytes.HasSuffix(c.bytes, sent) {
					frame = c
					found = true
				}
			}
			for _, c := range p.balancer.captured {
				if c.flow == frame.flow {
					all = append(all, c.bytes)
				}
			}
		})
		return found
	})
	_, err := frame.flow.Write(frame.bytes)
	must(t, err)
	backend := frame.flow.RemoteAddr().(*net.UDPAddr).AddrPort()
	p.east.nodes[slices.Index(p.balancer.backends, backend)].awaitDrops("replayed", 1)

	// The whole session again, from another address. Its hello gets one welcome.
	responses := exchange(t, backend, slices.Concat(all[:1], all)...)
	if len(responses) > 1 || (len(responses) == 1 && len(responses[0]) > len(all[0])) {
		t.Errorf("the replayed session got %x", responses)
	}
	if _, arrived := to.receive(0, sent, 100*time.Millisecond); arrived {
		t.Error("a replayed frame was relayed")
	}
	p.awaitTraffic(t)
}

// openLink opens a TLS link by hand, as a peer that does not follow the rules.
func openLink(t *testing.T, to *node, key wire.Key, request wire.Request) (conn net.Conn, err error) {
	t.Helper()
	testenv.Eventually(t, "the key is accepted", func() bool {
		raw, failed := net.Dial("tcp", to.exposed().String())
		if failed != nil {
			return false
		}
		t.Cleanup(func() { raw.Close() })
		conn, _, err = wire.Open(t.Context(), raw, key, request)
		return !errors.Is(err, wire.ErrRejected)
	})
	return conn, err
}

func TestPeerCannotPoseAsAnotherOrChooseADestination(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	north := newCluster(t, "north", 3, 1, 1, false)
	join(north, p.east, p.balancer.address.String())
	conn, err := openLink(t, p.east.nodes[0], wire.LinkKey(north.peers[p.east].Keys[0], "north"),
		wire.Request{Purpose: wire.ForData})
	must(t, err)
	send := func(h wire.Header) []byte {
		sent := datagram(200)
		_, err := conn.Write(wire.AppendRecord(nil, h, wire.Single(sent)))
		must(t, err)
		return sent
	}
	victim := p.east.nodes[2]
	header := wire.Header{Kind: wire.Data, Peer: p.west.id, Src: wire.IDOf("node1"), Dst: wire.IDOf("node3")}
	testenv.Eventually(t, "the frame arrives", func() bool {
		from, arrived := victim.receive(0, send(header), 200*time.Millisecond)
		if want := victim.client.Endpoint(north.nodes[0].name(), 0); arrived && from != want {
			t.Errorf("north's frame came from %s, want %s", from, want)
		}
		return arrived
	})
	handover := header
	handover.Kind = wire.Handover
	if _, arrived := victim.receive(0, send(handover), 200*time.Millisecond); arrived {
		t.Error("a peer's handover was relayed")
	}
	header.Dst = wire.IDOf("stranger")
	send(header)
	p.east.nodes[1].awaitDrops("unknown-node", 1) // after the handover
}

func TestGuestReachesOnlyThePeeringAPI(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "east", 1, 1, 1, true)
	key := secret()
	c.guests = []transit.Guest{{Key: key, Expires: time.Now().Add(time.Hour)}}
	c.services = map[transit.Service][]string{transit.Store: {serve(t, "etcd")}, transit.PeeringAPI: {serve(t, "api")}}
	c.configure()
	for _, request := range []wire.Request{
		{Purpose: wire.ForStream, Service: string(transit.Store)}, {Purpose: wire.ForData},
		{Purpose: wire.ForControl},
	} {
		if _, err := openLink(t, c.nodes[0], wire.GuestKey(key), request); err == nil ||
			!strings.Contains(err.Error(), "peering API only") {
			t.Errorf("%+v: %v", request, err)
		}
	}
}

func TestIdleConnectionsAreBoundedAndLockNobodyOut(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "east", 1, 1, 1, true)
	key := secret()
	c.guests = []transit.Guest{{Key: key, Expires: time.Now().Add(time.Hour)}}
	c.configure()
	target := c.nodes[0]
	check := wire.Request{Purpose: wire.ForCheck}
	_, err := openLink(t, target, wire.GuestKey(key), check)
	must(t, err)
	var idle []net.Conn
	testenv.Eventually(t, "the limit is reached", func() bool { // On a slow machine, some time out first.
		for range 300 {
			conn, err := net.Dial("tcp", target.exposed().String())
			must(t, err)
			idle = append(idle, conn)
		}
		defer func() {
			for _, conn := range idle {
				conn.Close()
			}
			idle = nil
		}()
		_, err = openLink(t, target, wire.GuestKey(key), check)
		must(t, err)
		must(t, idle[0].SetReadDeadline(time.Now().Add(testTimeout)))
		if _, err := idle[0].Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("the oldest connection is still open")
		}
		return target.client.Status().Drops["over-limit"] > 0
	})
}
