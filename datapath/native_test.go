package datapath_test

import (
	"bytes"
	"context"
	"net/netip"
	"slices"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/policy"
)

func (n *node) openNativeSocket(t *testing.T) (s *datapath.NativeSocket) {
	var err error
	n.ns.do(t, func() { s, err = datapath.OpenNativeSocket(n.dp) })
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// sendNatively does what both agents would for a node's only pod.
func (p *pod) sendNatively(t *testing.T, to *node) datapath.NativePath {
	socket := p.node.openNativeSocket(t)
	defer socket.Close()
	hop, err := socket.NextHop(to.row.Address)
	must(t, err)
	sender := p.node.dp.Native()
	later := time.Now().Add(time.Hour)
	path := datapath.NativePath{Hop: hop, Expires: [2]time.Time{later, later}, Generation: 2}
	path.Sides[0] = to.podSide()
	must(t, to.dp.Native().SetSources(p.node.row.Address, map[netip.Addr]identity.Number{p.addr(): p.row.Identity}))
	must(t, sender.SetPods(map[netip.Addr]datapath.NativePod{p.addr(): {Identity: p.row.Identity, Generation: 2}}))
	must(t, sender.SetPath(to.row.Address, path))
	outlastNativeCache()
	return path
}

// outlastNativeCache lets a jiffy pass, at the lowest tick rate.
func outlastNativeCache() { time.Sleep(25 * time.Millisecond) }

func TestNativeRouting(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		opts.native = true
		opts.outside = true
		opts.clsact = opts.underlay6
		m := newMesh(t, opts, 1, 1)
		m.learnRanges()
		client := m.nodes[0].addPod(trusted)
		server := m.nodes[1].addPod(900)
		server.sendNatively(t, client.node)
		t.Run("messages", func(t *testing.T) { testNativeMessages(t, client.node, server.node) })
		t.Run("sender", func(t *testing.T) { testNativeSender(t, client, server) })
		t.Run("receiver", func(t *testing.T) { testNativeReceiver(t, client, server) })
	})
}

func testNativeMessages(t *testing.T, from, to *node) {
	sender := from.openNativeSocket(t)
	receiver := to.openNativeSocket(t)
	defer sender.Close()
	defer receiver.Close()
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	hop, err := sender.NextHop(to.row.Address)
	must(t, err)
	size := from.mesh.options.podMTU()
	missing := map[datapath.NativeCarrier][]byte{}
	for carrier := range datapath.NativeTunnel + 1 {
		missing[carrier] = bytes.Repeat([]byte{7}, datapath.NativeShort)
		if carrier == datapath.NativeTunnel {
			missing[carrier] = bytes.Repeat([]byte{8}, datapath.NativeLong)
		}
		must(t, sender.Send(datapath.NativeMessage{Peer: to.podSide(), Carrier: carrier, Size: size, Payload: missing[carrier]}, hop))
	}
	must(t, receiver.Receive(ctx, func(m datapath.NativeMessage) {
		if m.Peer != from.podSide() || m.Size != size || !bytes.Equal(m.Payload, missing[m.Carrier]) {
			t.Errorf("received %+v", m)
		}
		delete(missing, m.Carrier)
		if len(missing) == 0 {
			stop()
		}
	}))
	if len(missing) > 0 {
		t.Errorf("%d messages did not arrive", len(missing))
	}
}

// Whatever cannot go natively arrives through the tunnel.
func testNativeSender(t *testing.T, client, server *pod) {
	n := client.node
	to := server.node.row.Address
	at := server.echo()
	path := client.sendNatively(t, server.node)
	want := func(what string, tunneled bool, send func()) {
		t.Helper()
		outlastNativeCache()
		before := n.tunnelPackets(t)
		send()
		if got := n.tunnelPackets(t) > before; got != tunneled {
			t.Errorf("%s: tunneled is %t, want %t", what, got, tunneled)
		}
	}
	exchanging := func(network string, to netip.AddrPort, size int) func() {
		return func() { client.ns.dialAndExchange(t, network, to, size).Close() }
	}
	datagram := exchanging("udp", at, 100)
	want("TCP", false, exchanging("tcp", at, 50_000))
	want("UDP", false, datagram)
	want("fragments", true, exchanging("udp", at, 4000))
	want("the VXLAN port", true, exchanging("udp", server.echoAt(t, 4789), 100))

	inbox := server.inbox(5000)
	p := packet{srcMAC: client.row.MAC, dstMAC: client.row.HostMAC, src: client.addr(), dst: server.addr(), dstPort: 5000}
	sending := func(frame []byte) func() { return func() { client.sendFrame(frame); inbox.next(t) } }
	want("a plain frame", false, sending(p.bytes()))
	want("a VLAN tag", true, sending(slices.Insert(p.bytes(), 12, 0x81, 0, 0, 0)))
	p.ttl = 3
	want("a low TTL", true, sending(p.bytes()))

	client.setLocalIdentity(t, relabeled)
	want("an identity that is not announced", true, datagram)
	client.setLocalIdentity(t, trusted)
	stale := path
	stale.Generation--
	must(t, n.dp.Native().SetPath(to, stale))
	want("an identity that is not acknowledged", true, datagram)
	stale = path
	stale.Expires[client.addr().BitLen()/128] = time.Now()
	must(t, n.dp.Native().SetPath(to, stale))
	want("a lease in the other family only", true, datagram)

	must(t, n.dp.Native().SetPath(to, path))
	want("a new lease", false, datagram)
	n.setTunnel(server.node, identity.TunnelClosed)
	n.dropsSYN(t, "a node that needs encryption", client.ns, at, datapath.DropUnencrypted)
	n.learn()
}

func testNativeReceiver(t *testing.T, client, server *pod) {
	n := server.node
	at := server.echoAt(t, 7001)
	client.sendNatively(t, n)
	n.setTunnel(client.node, identity.TunnelWireGuard)
	n.dropsSYN(t, "a node that needs encryption", client.ns, at, datapath.DropCleartext)
	n.learn()

	n.restart()
	client.ns.dialAndExchange(t, "udp", at, 100).Close()
	must(t, n.dp.Native().SetSources(client.node.row.Address, nil))
	outlastNativeCache()
	n.dropsSYN(t, "a pod that is not announced", client.ns, at, datapath.DropSpoofedAddress)

	// The address map has the first identity throughout.
	server.requireAuthentication(t, policy.Ingress, client, nil)
	for local, allowed := range map[uint16]bool{trusted: false, bystander: true, 901: false} {
		client.setLocalIdentity(t, local)
		client.sendNatively(t, n)
		before := client.node.tunnelPackets(t)
		if allowed {
			client.ns.dialAndExchange(t, "udp", at, 100).Close()
		} else {
			n.dropsSYN(t, "a denied identity", client.ns, at, datapath.DropPolicy)
			n.awaitDenial(t, client.row.Identity, policy.TCP, at.Port())
		}
		if client.node.tunnelPackets(t) != before {
			t.Errorf("identity %d has used the tunnel", local)
		}
	}
}
