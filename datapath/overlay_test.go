package datapath_test

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
)

// TestOverlayTakesOnlyWhatTheSenderMaySend sends crafted VXLAN packets from one
// node to another.
func TestOverlayTakesOnlyWhatTheSenderMaySend(t *testing.T) {
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) {
		m := newPodsMesh(t, opts, 1, 2, 1)
		sender := m.nodes[0]
		receiver := m.nodes[1]
		third := m.nodes[2]
		client := sender.addPod(300)
		pod := receiver.addPod(300)
		external := newExternalNamespace(t, m)
		inbox := pod.inbox(7002)
		own := uint32(client.row.Identity)
		foreign := uint32(pod.row.Identity)

		good := packet{src: client.addr(), dst: pod.addr(), dstPort: 7002}
		with := func(change func(*packet)) packet { p := good; change(&p); return p }
		for _, c := range []struct {
			name   string
			from   namespace
			vni    uint32
			packet packet
			drop   string // empty if it arrives
		}{
			{"its own identity", sender.ns, own, good, ""},
			{"a pod that is not known yet", sender.ns, own, with(func(p *packet) { p.src = sender.inRange(200) }), ""},
			{"an address of another cluster's pod", sender.ns, own, with(func(p *packet) { p.src = pod.addr() }), datapath.DropForeignIdentity},
			{"an address of another node's range", sender.ns, own, with(func(p *packet) { p.src = third.inRange(200) }), datapath.DropForeignIdentity},
			{"an address outside of the mesh", sender.ns, own, with(func(p *packet) { p.src = outsider(p.src) }), datapath.DropForeignIdentity},
			{"its own address as a pod", sender.ns, own, with(func(p *packet) { p.src = sender.row.Address }), datapath.DropForeignIdentity},
			{"another cluster's identity", sender.ns, foreign, good, datapath.DropForeignIdentity},
			{"a local part that is reserved", sender.ns, 1<<16 | 6, good, datapath.DropForeignIdentity},
			{"no identity", sender.ns, 0, good, datapath.DropForeignIdentity},
			{"the identity of the world", sender.ns, 2, good, datapath.DropForeignIdentity},
			{"a client outside, by itself", sender.ns, 2, with(func(p *packet) { p.src = sender.podSide() }), ""},
			{"a client outside, by another node", sender.ns, 2, with(func(p *packet) { p.src = receiver.podSide() }), datapath.DropForeignIdentity},
			{"itself", sender.ns, 6, with(func(p *packet) { p.src = sender.row.Address }), ""},
			{"itself as the host", sender.ns, 1, with(func(p *packet) { p.src = sender.row.Address }), ""},
			{"itself with a pod's address", sender.ns, 6, good, datapath.DropForeignIdentity},
			{"itself with another node's address", sender.ns, 6, with(func(p *packet) { p.src = receiver.row.Address }), datapath.DropForeignIdentity},
			{"from a stranger", external, own, good, datapath.DropUnknownNode},
			{"to nobody", sender.ns, own, with(func(p *packet) { p.dst = receiver.inRange(200) }), datapath.DropNoEndpoint},
			{"to the world", sender.ns, own, with(func(p *packet) { p.dst = outsider(p.dst) }), datapath.DropNoEndpoint},
			{"last hop", sender.ns, own, with(func(p *packet) { p.ttl = 1 }), datapath.DropTTLExpired},
			{"of another IP version", sender.ns, own, with(func(p *packet) { p.etherType = 0x86dd ^ 0x0800 ^ etherType(p.src) }), datapath.DropMalformed},
			{"no IP", sender.ns, own, with(func(p *packet) { p.etherType = 0x88b5 }), datapath.DropNotIP},
		} {
			t.Run(c.name, func(t *testing.T) {
				c.packet.payload = []byte(c.name)
				before := receiver.drops(c.drop)
				out, err := c.from.dial(t, "udp", netip.AddrPortFrom(receiver.row.Address, 4789))
				if err != nil {
					t.Fatal(err)
				}
				defer out.Close()
				if _, err := out.Write(vxlan(c.vni, c.packet.bytes())); err != nil {
					t.Fatal(err)
				}
				if c.drop == "" {
					if got := inbox.next(t); got != c.name {
						t.Errorf("the pod got %q", got)
					}
					return
				}
				testenv.Eventually(t, "the drop is counted as "+c.drop, func() bool {
					return receiver.drops(c.drop) == before+1
				})
				// Only the packet that follows it may arrive.
				last := good
				last.payload = []byte("good")
				if _, err := mustDial(t, sender.ns, receiver.row.Address).Write(vxlan(own, last.bytes())); err != nil {
					t.Fatal(err)
				}
				if got := inbox.next(t); got != "good" {
					t.Errorf("the pod got %q", got)
				}
			})
		}
	})
}

// The node's own packets enter the tunnel only for a known address.
func TestNodeSendsNothingToNobody(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		n := m.nodes[0]
		send := func(to netip.Addr) {
			conn, err := n.ns.dial(t, "udp", netip.AddrPortFrom(to, 9))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			conn.Write([]byte("x"))
		}
		send(m.nodes[1].inRange(200))
		testenv.Eventually(t, "the drop is counted", func() bool { return n.drops(datapath.DropUnusedAddress) == 1 })
		closed := n.tunnelTo(m.nodes[1])
		closed.Mode = identity.TunnelClosed
		must(t, n.dp.Tunnels().Update(t.Context(), closed))
		send(m.nodes[1].addPod(300).addr())
		testenv.Eventually(t, "the drop is counted", func() bool { return n.drops(datapath.DropUnencrypted) == 1 })
		must(t, n.dp.Tunnels().Delete(t.Context(), closed))
		send(m.nodes[1].pods[0].addr())
		testenv.Eventually(t, "the drop is counted", func() bool { return n.drops(datapath.DropNoNode) == 1 })
	})
}

// newExternalNamespace creates a machine on the underlay that is not a node.
func newExternalNamespace(t *testing.T, m *mesh) namespace {
	t.Helper()
	bare := &mesh{t: t, underlay: m.underlay, options: m.options}
	bare.options.bare = true
	bare.nodes = make([]*node, 9)
	bare.addNode(9, 9)
	awaitReady(t, m.underlay, bare.nodes[9].ns)
	return bare.nodes[9].ns
}

func mustDial(t *testing.T, from namespace, to netip.Addr) net.Conn {
	t.Helper()
	conn, err := from.dial(t, "udp", netip.AddrPortFrom(to, 4789))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// inbox receives datagrams.
type inbox struct{ conn *net.UDPConn }

func (p *pod) inbox(port uint16) (in inbox) {
	t := p.node.mesh.t
	t.Helper()
	p.ns.do(t, func() {
		var err error
		in.conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(p.addr(), port)))
		must(t, err)
	})
	t.Cleanup(func() { in.conn.Close() })
	return in
}

func (in inbox) next(t *testing.T) string {
	t.Helper()
	buf := make([]byte, 65536)
	in.conn.SetReadDeadline(time.Now().Add(packetTimeout))
	n, _, err := in.conn.ReadFromUDP(buf)
	if err != nil {
		t.Fatalf("nothing arrived: %v", err)
	}
	return string(buf[:n])
}
