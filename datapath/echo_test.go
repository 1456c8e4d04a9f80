package datapath_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	bpflink "github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
)

// The probe wire format, as in bpf/lib/echo.h.
const (
	echoPort    = 8473
	echoRequest = 1
	echoReply   = 2
)

func (n *node) openEcho() *datapath.Echo {
	t := n.mesh.t
	t.Helper()
	var e *datapath.Echo
	n.ns.do(t, func() {
		var err error
		e, err = n.dp.OpenEcho()
		must(t, err)
	})
	if e == nil {
		t.FailNow()
	}
	t.Cleanup(func() { must(t, e.Close()) })
	return e
}

// expectAnswer waits for the next answer.
func expectAnswer(t testing.TB, e *datapath.Echo, from *node, nonce uint64) {
	t.Helper()
	select {
	case a := <-e.Answers():
		if a.Node != from.row.Address || a.Nonce != nonce {
			t.Fatalf("%s answers with nonce %d, want %s with %d", a.Node, a.Nonce, from.row.Address, nonce)
		}
	case <-time.After(packetTimeout):
		t.Fatalf("%s doesn't answer nonce %d", from.row.Address, nonce)
	}
}

// echoPacket returns a probe as one node sends it to another.
func echoPacket(kind uint8, nonce uint64, from, to netip.Addr) packet {
	payload := append([]byte("causeway"), kind, 0, echoRequest+echoReply-kind, 0, 0, 0, 0, 0)
	p := packet{
		src: from, dst: to, srcPort: 40000, dstPort: echoPort,
		payload: binary.NativeEndian.AppendUint64(payload, nonce),
	}
	if kind == echoReply {
		p.srcPort = echoPort
		p.dstPort = 40000
	}
	return p
}

// Responding needs only the maps, programs and devices.
func TestEchoIsAnsweredWithoutAgent(t *testing.T) {
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 1, 2)
		asker := m.nodes[0]
		e := asker.openEcho()
		before := []map[string]uint64{m.nodes[0].dropped(), m.nodes[1].dropped(), m.nodes[2].dropped()}
		for _, n := range m.nodes[1:] {
			must(t, n.dp.Close())
			for nonce := range uint64(20) {
				start := time.Now()
				must(t, e.Send(n.row.Address, nonce<<56|nonce))
				expectAnswer(t, e, n, nonce<<56|nonce)
				if took := time.Since(start); took > packetTimeout {
					t.Errorf("the answer took %v", took)
				}
			}
			n.load()
		}
		for i, n := range m.nodes {
			if after := n.dropped(); !sameCounts(before[i], after) {
				t.Errorf("%s: drops were %v and are %v", n.row.Name, before[i], after)
			}
		}
	})
}

// The response is the reflected request with valid headers, sent from the
// probed node to the prober.
func TestEchoOnTheWire(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		asker := m.nodes[0]
		asked := m.nodes[1]
		e := asker.openEcho()
		question := asker.capture()
		answer := asked.capture()
		must(t, e.Send(asked.row.Address, 1<<63|7))
		expectAnswer(t, e, asked, 1<<63|7)
		q, ok1 := question()
		a, ok2 := answer()
		if !ok1 || !ok2 || q.dst != asked.row.Address || a.dst != asker.row.Address || q.vni != 6 || a.vni != 6 ||
			a.length != q.length {
			t.Fatalf("on the wire are %+v and %+v", q, a)
		}
		expectReflected(t, q.inner, a.inner, asker.row.Address, asked.row.Address)
	})
}

// expectReflected checks that answer is question with its addresses swapped,
// and that both have valid checksums.
func expectReflected(t *testing.T, question, answer []byte, asker, asked netip.Addr) {
	t.Helper()
	udp := 14 + headerLen(asker)
	size := asker.BitLen() / 8
	addresses := udp - 2*size
	want := bytes.Clone(question)
	copy(want[0:12], append(bytes.Clone(question[6:12]), question[6:12]...))
	want[11] ^= 1 // The prober's device drops frames from its own MAC.
	copy(want[addresses:], append(asked.AsSlice(), asker.AsSlice()...))
	copy(want[udp:], append(bytes.Clone(question[udp+2:udp+4]), question[udp:udp+2]...))
	want[udp+8+8], want[udp+8+10] = echoReply, echoRequest
	if !bytes.Equal(answer, want) {
		t.Errorf("the answer is\n%x, want\n%x", answer, want)
	}
	for _, p := range [][]byte{question, answer} {
		from, _ := netip.AddrFromSlice(p[addresses : addresses+size])
		to, _ := netip.AddrFromSlice(p[addresses+size : udp])
		if asker.Is4() && (checksum(p[14:34]) != 0 || p[udp+6] != 0 || p[udp+7] != 0) {
			t.Errorf("the IPv4 checksum is wrong, or there is a UDP one: %x", p)
		}
		if asker.Is6() && checksum(pseudoHeader(from, to, p[udp:])) != 0 {
			t.Errorf("the UDP checksum is wrong: %x", p)
		}
	}
}

// TestEchoIsBetweenNodesOnly sends crafted VXLAN packets and then a valid
// request, which must be the only one answered.
func TestEchoIsBetweenNodesOnly(t *testing.T) {
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		a := m.nodes[0]
		b := m.nodes[1]
		e := a.openEcho()
		pod := b.addPod(300)
		external := newExternalNamespace(t, m)
		toB := echoPacket(echoRequest, 666, a.row.Address, b.row.Address)
		toA := echoPacket(echoReply, 666, b.row.Address, a.row.Address)
		with := func(p packet, change func(*packet)) []byte {
			p.payload = bytes.Clone(p.payload)
			change(&p)
			return p.bytes()
		}
		cases := []echoCase{
			{
				"a stranger asks", external, b, 6, with(toB, func(p *packet) { p.src = outsider(p.src) }),
				datapath.DropUnknownNode,
			},
			{"a stranger asks in a node's name", external, b, 6, toB.bytes(), datapath.DropUnknownNode},
			{"a stranger answers", external, a, 6, toA.bytes(), datapath.DropUnknownNode},
			{
				"in another node's name", a.ns, b, 6, with(toB, func(p *packet) { p.src = b.row.Address }),
				datapath.DropForeignIdentity,
			},
			{
				"in a pod's name", b.ns, a, 6, with(toA, func(p *packet) { p.src = pod.addr() }),
				datapath.DropForeignIdentity,
			},
			{"as another cluster's pod", a.ns, b, 2<<16 | 300, toB.bytes(), datapath.DropForeignIdentity},
			{"answered as another cluster's pod", b.ns, a, 1<<16 | 300, toA.bytes(), datapath.DropForeignIdentity},
			{"without identity", a.ns, b, 0, toB.bytes(), datapath.DropForeignIdentity},
			{"as a pod", a.ns, b, 1<<16 | 300, toB.bytes(), ""},
			{"answered as a pod", b.ns, a, 2<<16 | 300, toA.bytes(), ""},
			{"as the host", a.ns, b, 1, toB.bytes(), ""},
			{
				"to another node", a.ns, b, 6, with(toB, func(p *packet) { p.dst = a.row.Address }),
				datapath.DropNoEndpoint,
			},
			{"to a pod", a.ns, b, 6, with(toB, func(p *packet) { p.dst = pod.addr() }), ""},
			{"to another port", a.ns, b, 6, with(toB, func(p *packet) { p.dstPort++ }), ""},
			{"answered from another port", b.ns, a, 6, with(toA, func(p *packet) { p.srcPort++ }), ""},
			{"asked as if answered", b.ns, a, 6, with(toA, func(p *packet) { p.payload[8] = echoRequest }), ""},
			{"of no type", a.ns, b, 6, with(toB, func(p *packet) { p.payload[8] = 3 }), ""},
			{"with another magic", a.ns, b, 6, with(toB, func(p *packet) { p.payload[7]++ }), ""},
			{"one byte short", a.ns, b, 6, with(toB, func(p *packet) { p.payload = p.payload[:23] }), ""},
			{"one byte more", a.ns, b, 6, with(toB, func(p *packet) { p.payload = append(p.payload, 0) }), ""},
			{"a byte behind the packet", a.ns, b, 6, append(toB.bytes(), 0), ""},
			{"TCP", a.ns, b, 6, with(toB, func(p *packet) { p.protocol = 6 }), ""},
			{"of another length", a.ns, b, 6, withByte(toB.bytes(), 14+headerLen(toB.src)+5, 31), ""},
			{"of a type that it denies", a.ns, b, 6, with(toB, func(p *packet) { p.payload[10] = echoRequest }), ""},
		}
		if toB.src.Is4() {
			cases = append(cases,
				echoCase{"a fragment", a.ns, b, 6, withByte(toB.bytes(), 20, 0x20), ""},
				echoCase{"with options", a.ns, b, 6, withByte(toB.bytes(), 14, 0x46), ""},
				echoCase{"with a checksum", a.ns, b, 6, withByte(toB.bytes(), 41, 1), ""})
		} else {
			cases = append(cases,
				echoCase{"a fragment", a.ns, b, 6, withByte(toB.bytes(), 20, 44), ""},
				echoCase{"with an extension header", a.ns, b, 6, withByte(toB.bytes(), 20, 60), ""})
		}
		for nonce, c := range cases {
			t.Run(c.name, func(t *testing.T) {
				dropsBefore := c.to.drops(c.drop)
				mustWrite(t, c.from, c.to, vxlan(c.vni, c.frame))
				if c.drop != "" {
					testenv.Eventually(t, "the drop is counted as "+c.drop, func() bool {
						return c.to.drops(c.drop) == dropsBefore+1
					})
				}
				// This is sent from the same node, so it arrives afterwards.
				must(t, e.Send(b.row.Address, uint64(nonce)))
				expectAnswer(t, e, b, uint64(nonce))
			})
		}
	})
}

// echoCase is a frame that is sent among valid probes.
type echoCase struct {
	name  string
	from  namespace
	to    *node
	vni   uint32
	frame []byte
	drop  string // empty if it reaches the stack
}

func mustWrite(t *testing.T, from namespace, to *node, datagram []byte) {
	t.Helper()
	if _, err := mustDial(t, from, to.row.Address).Write(datagram); err != nil {
		t.Fatal(err)
	}
}

// A probe from a pod's own address reaches the node's stack, where nothing listens.
func TestPodsDontEcho(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		a := m.nodes[0]
		b := m.nodes[1]
		pod := b.addPod(300)
		e := a.openEcho()
		probe := echoPacket(echoRequest, 0, pod.addr(), a.row.Address)
		must(t, a.dp.Scopes().SetOpenPorts(exportSet(append(exportPort(probe.srcPort), exportPort(probe.dstPort)...)...), true))
		for name, to := range map[string]*node{"own node": b, "other node": a} {
			for _, kind := range []uint8{echoRequest, echoReply} {
				var err error
				pod.ns.do(t, func() { err = sendEcho(pod.addr(), to.row.Address, kind) })
				if !errors.Is(err, unix.ECONNREFUSED) {
					t.Errorf("%s, kind %d: %v, want %v", name, kind, err, unix.ECONNREFUSED)
				}
			}
		}
		lie := echoPacket(echoReply, 666, b.row.Address, a.row.Address)
		lie.srcMAC = pod.row.MAC
		lie.dstMAC = pod.row.HostMAC
		pod.sendFrame(lie.bytes())
		testenv.Eventually(t, "the lie is dropped", func() bool { return b.drops(datapath.DropSpoofedAddress) == 1 })
		must(t, e.Send(b.row.Address, 1))
		expectAnswer(t, e, b, 1)
	})
}

// sendEcho sends a probe from a socket, and returns the result as an error.
func sendEcho(from, to netip.Addr, kind uint8) error {
	p := echoPacket(kind, 666, from, to)
	family := unix.AF_INET
	if from.Is6() {
		family = unix.AF_INET6
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	timeout := unix.NsecToTimeval(packetTimeout.Nanoseconds())
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_NO_CHECK, 1), // IPv4 only
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout),
		unix.Bind(fd, sockaddr(netip.AddrPortFrom(from, p.srcPort))),
		unix.Connect(fd, sockaddr(netip.AddrPortFrom(to, p.dstPort))),
		unix.Send(fd, p.payload, 0))
	if err != nil {
		return err
	}
	_, _, err = unix.Recvfrom(fd, make([]byte, 64), 0)
	return err
}

// sockaddr converts the address to its family's socket address.
func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is6() {
		return sockaddr6(a)
	}
	return &unix.SockaddrInet4{Port: int(a.Port()), Addr: a.Addr().As4()}
}

// Only the datapath responds, and it does so again once it is restored.
func TestEchoNeedsTheDataPath(t *testing.T) {
	t.Parallel()
	eachAttachment(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		asker := m.nodes[0]
		asked := m.nodes[1]
		e := asker.openEcho()
		tunnel := func(f func(netlink.Link) error) {
			t.Helper()
			asked.ns.do(t, func() {
				link, err := netlink.LinkByIndex(asked.device.Index)
				must(t, err)
				must(t, f(link))
			})
		}
		// A request is known to be lost once the device has received it or,
		// without a device, once it has hit the closed tunnel port.
		received := func() (packets int) {
			tunnel(func(l netlink.Link) error { packets = int(l.Attrs().Statistics.RxPackets); return nil })
			return packets
		}
		for i, c := range []struct {
			name    string
			off, on func()
			arrived func() int
		}{
			{"link down", func() { tunnel(netlink.LinkSetDown) }, func() { tunnel(netlink.LinkSetUp) }, asked.udpNoPorts},
			{"programs detached", func() { tunnel(asked.detachOverlay) }, asked.restart, received},
		} {
			c.off()
			before := c.arrived()
			must(t, e.Send(asked.row.Address, 666))
			testenv.Eventually(t, c.name+": the request arrives", func() bool { return c.arrived() > before })
			c.on()
			must(t, e.Send(asked.row.Address, uint64(i)))
			expectAnswer(t, e, asked, uint64(i))
		}
	})
}

// detachOverlay detaches the program from the tunnel device's ingress.
func (n *node) detachOverlay(link netlink.Link) error {
	if err := os.Remove(filepath.Join(n.config.PinDir, "links", "overlay-ingress")); !n.mesh.options.clsact {
		// The kernel detaches it asynchronously.
		testenv.Eventually(n.mesh.t, "the program is detached", func() bool {
			left, err := bpflink.QueryPrograms(bpflink.QueryOptions{
				Target: link.Attrs().Index, Attach: ebpf.AttachTCXIngress,
			})
			return err == nil && len(left.Programs) == 0
		})
		return err
	}
	return netlink.QdiscDel(&netlink.Clsact{
		LinkIndex: link.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT})
}

// udpNoPorts returns the number of datagrams that the node received on closed
// ports.
func (n *node) udpNoPorts() (count int) {
	t := n.mesh.t
	t.Helper()
	n.ns.do(t, func() {
		stats, err := os.ReadFile("/proc/thread-self/net/snmp")
		must(t, err)
		for line := range strings.Lines(string(stats)) {
			// The first "Udp:" line has the names (InDatagrams NoPorts …), and
			// the second the values.
			if fields := strings.Fields(line); len(fields) > 2 && fields[0] == "Udp:" && fields[2] != "NoPorts" {
				count, err = strconv.Atoi(fields[2])
				must(t, err)
			}
		}
	})
	return count
}

// Unread responses are harmless, and are not delivered to a later agent.
func TestAnswersThatNobodyReads(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	asker := m.nodes[0]
	asked := m.nodes[1]
	from := asker.addPod(300)
	at := asked.addPod(300).echo()
	before := asker.dropped()
	late := vxlan(6, echoPacket(echoReply, 666, asked.row.Address, asker.row.Address).bytes())
	conn := mustDial(t, asked.ns, asker.row.Address)
	for range 4000 {
		if _, err := conn.Write(late); err != nil {
			t.Fatal(err)
		}
	}
	from.ns.reach(t, at)
	e := asker.openEcho()
	must(t, e.Send(asked.row.Address, 1))
	expectAnswer(t, e, asked, 1)
	if after := asker.dropped(); !sameCounts(before, after) {
		t.Errorf("drops were %v and are %v", before, after)
	}
}

// Neither the kernel nor Close waits for a slow reader.
func TestSlowReaderLosesAnswers(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	// Not parallel: goleak would report other tests' goroutines.
	m := newMesh(t, options{}, 1, 2)
	known := goleak.IgnoreCurrent()
	e := m.nodes[0].openEcho()
	const sent = 1000
	for nonce := range uint64(sent) {
		// A slow machine may still have earlier requests to send.
		if err := e.Send(m.nodes[1].row.Address, nonce); !errors.Is(err, unix.EAGAIN) {
			must(t, err)
		}
	}
	testenv.Eventually(t, "answers wait", func() bool { return len(e.Answers()) > 0 })
	must(t, e.Close())
	got := 0
	for range e.Answers() {
		got++
	}
	if got == 0 || got >= sent {
		t.Errorf("%d of %d answers were kept", got, sent)
	}
	if err := e.Send(m.nodes[1].row.Address, 1); err == nil {
		t.Error("sent after Close")
	}
	goleak.VerifyNone(t, known)
}

func TestEchoRefuses(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	e := n.openEcho()
	for _, to := range []netip.Addr{n.row.Address, {}, netip.MustParseAddr("2001:db8::1")} {
		if err := e.Send(to, 1); err == nil {
			t.Errorf("asked %q", to)
		}
	}
	must(t, e.Send(netip.AddrFrom16(m.nodes[1].row.Address.As16()), 2))
	expectAnswer(t, e, m.nodes[1], 2)

	// The address is unassigned, so the node's own program drops the probe.
	before := n.drops(datapath.DropUnusedAddress)
	must(t, e.Send(netip.MustParseAddr("172.29.200.200"), 3))
	testenv.Eventually(t, "the drop is counted", func() bool { return n.drops(datapath.DropUnusedAddress) == before+1 })

	n.ns.do(t, func() {
		link, err := netlink.LinkByIndex(n.device.Index)
		must(t, err)
		must(t, netlink.LinkDel(link))
	})
	if err := e.Send(m.nodes[1].row.Address, 4); err == nil {
		t.Error("sent without the tunnel device")
	}
	n.ns.do(t, func() {
		if _, err := n.dp.OpenEcho(); err == nil {
			t.Error("opened without the tunnel device")
		}
	})
}

// An agent may close the two in either order.
func TestEchoOutlivesItsDatapath(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	e := m.nodes[0].openEcho()
	must(t, m.nodes[0].dp.Close())
	must(t, e.Send(m.nodes[1].row.Address, 1))
	expectAnswer(t, e, m.nodes[1], 1)
}

// The pins may come from a version without probes.
func TestUpgradeMakesTheRing(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	for _, n := range m.nodes {
		must(t, os.Remove(filepath.Join(n.config.PinDir, "echo_answers")))
		n.restart()
	}
	e := m.nodes[0].openEcho()
	must(t, e.Send(m.nodes[1].row.Address, 1))
	expectAnswer(t, e, m.nodes[1], 1)
}

// BenchmarkEcho measures the round trip of a probe to another node's datapath.
func BenchmarkEcho(b *testing.B) {
	m := newMesh(b, options{}, 1, 2)
	e := m.nodes[0].openEcho()
	for nonce := uint64(0); b.Loop(); nonce++ {
		must(b, e.Send(m.nodes[1].row.Address, nonce))
		expectAnswer(b, e, m.nodes[1], nonce)
	}
}
