package datapath_test

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
)

// tunneledSYN is a TCP SYN as a node sends it through WireGuard.
type tunneledSYN struct {
	from, to           netip.Addr // tunnel addresses
	identity, expected identity.Number
	src                netip.Addr
	dst                netip.AddrPort
	port               uint16
}

// segment returns the TCP header. Its checksum is that of the IPv4 packet.
func (s tunneledSYN) segment() []byte {
	tcp := make([]byte, 20)
	binary.BigEndian.PutUint16(tcp, s.port)
	binary.BigEndian.PutUint16(tcp[2:], s.dst.Port())
	tcp[12], tcp[13], tcp[14] = 5<<4, 0x02, 0xff
	pseudo := slices.Concat(s.src.AsSlice(), s.dst.Addr().AsSlice(), []byte{0, nextTCP, 0, 20}, tcp)
	binary.BigEndian.PutUint16(tcp[16:], checksum(pseudo))
	return tcp
}

func (s tunneledSYN) inVXLAN() []byte {
	inner := packet{src: s.src, dst: s.dst.Addr(), protocol: nextTCP, payload: make([]byte, 12)}
	inner.dstMAC = fmt.Sprintf("06:ca:5e:%02x:%02x:%02x", byte(s.expected>>16), byte(s.expected>>8), byte(s.expected))
	frame := append(inner.bytes()[:14+20], s.segment()...)
	return packet{src: s.from, dst: s.to, srcPort: 50000, dstPort: 4789, payload: vxlan(uint32(s.identity), frame)}.bytes()[14:]
}

// compact follows docs/develop/formats.md.
func (s tunneledSYN) compact() []byte {
	word := func(n identity.Number) []byte { return binary.BigEndian.AppendUint32(nil, uint32(n)) }
	balance := checksum(slices.Concat(s.from.AsSlice(), word(s.identity), s.to.AsSlice(), word(s.expected)))
	return slices.Concat([]byte{0x60, 0, 0, 0, 0, 20, nextTCP, 64},
		s.from.AsSlice(), word(identity.Number(balance)), word(s.identity), s.src.AsSlice(),
		s.to.AsSlice(), word(0), word(s.expected), s.dst.Addr().AsSlice(), s.segment())
}

// synAckPort returns the destination port of a SYN-ACK in VXLAN, or 0.
func synAckPort(outer []byte) uint16 {
	const tcp = 20 + 8 + 8 + 14 + 20
	if len(outer) < tcp+20 || outer[tcp+13] != 0x12 {
		return 0
	}
	return binary.BigEndian.Uint16(outer[tcp+2:])
}

// synCase changes a valid SYN. drop is empty if the pod must respond.
type synCase struct {
	name   string
	change func(*tunneledSYN)
	drop   string
}

// checkSYNs sends each case in both encodings, and wants the same result.
func (n *node) checkSYNs(t *testing.T, device tun, valid tunneledSYN, cases []synCase) {
	t.Helper()
	for i, c := range cases {
		for j, encode := range []func(tunneledSYN) []byte{tunneledSYN.inVXLAN, tunneledSYN.compact} {
			s := valid
			before := n.drops(c.drop)
			s.port += uint16(2*i + j)
			c.change(&s)
			device.write(t, encode(s))

			what := fmt.Sprintf("%s, %s", c.name, []string{"in VXLAN", "compact"}[j])
			if c.drop != "" {
				testenv.Eventually(t, what+": dropped as "+c.drop, func() bool { return n.drops(c.drop) == before+1 })
				continue
			}
			testenv.Eventually(t, what+": the pod responds", func() bool { return synAckPort(device.next(t)) == s.port })
		}
	}
}

func TestBothEncodingsMeetTheSameChecks(t *testing.T) {
	t.Parallel()
	eachAttachment(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2, 3)
		n := m.nodes[0]
		far := m.nodes[1]
		third := m.nodes[2]
		server := n.addPod(300)
		hidden := n.addPod(301)
		client := far.addPod(300)
		other := third.addPod(300)
		device := n.farWireGuard(far)
		valid := tunneledSYN{
			from: far.row.TunnelAddress(0), to: n.row.TunnelAddress(0), identity: client.row.Identity,
			src: client.addr(), dst: server.echoAt(t, 7001), port: 40000,
		}
		hiddenAt := hidden.echoAt(t, 7001)

		const foreign, rejected = datapath.DropForeignIdentity, datapath.DropNotVXLAN
		n.checkSYNs(t, device, valid, []synCase{
			{"valid", func(*tunneledSYN) {}, ""},
			{"to another pod", func(s *tunneledSYN) { s.dst = hiddenAt }, ""},
			{"a third cluster's identity", func(s *tunneledSYN) { s.identity = other.row.Identity }, foreign},
			{"a local identity", func(s *tunneledSYN) { s.identity = hidden.row.Identity }, foreign},
			{"the host's identity", func(s *tunneledSYN) { s.identity = identity.Host }, foreign},
			{"a third cluster's IP", func(s *tunneledSYN) { s.src = other.addr() }, foreign},
			{"a local IP", func(s *tunneledSYN) { s.src = hidden.addr() }, foreign},
			{"to a third cluster", func(s *tunneledSYN) { s.dst = netip.AddrPortFrom(other.addr(), 1) }, datapath.DropNoEndpoint},
			{"from no node", func(s *tunneledSYN) { s.from = outsider(s.from) }, rejected},
			{"to the other slot", func(s *tunneledSYN) { s.to = n.row.TunnelAddress(1) }, rejected},
			{"from an unencrypted node", func(s *tunneledSYN) { s.from = third.row.Address }, datapath.DropCleartext},
		})

		n.limit(t, far, datapath.ExportPods(server.row.Identity))
		valid.port = 41000
		n.checkSYNs(t, device, valid, []synCase{
			{"an exported pod", func(*tunneledSYN) {}, ""},
			{"a hidden pod", func(s *tunneledSYN) { s.dst = hiddenAt }, datapath.DropScopeDestination},
		})
	})
}

// Without pod CIDRs, the sender's address has an alias, and the pod may have moved.
func TestBothEncodingsKeepAliasesAndTheExpectedIdentity(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{numbered: true}, 1, 2)
	n := m.nodes[0]
	far := m.nodes[1]
	server := n.startPod(m.options.inSubnet(7), 300).publish()
	client := far.startPod(m.options.inSubnet(7), 300).publish()
	device := n.farWireGuard(far)
	row := n.numberedTunnelTo(far)
	row.Mode = identity.TunnelWireGuard
	row.Keys = []identity.TunnelKey{{}}
	row.Local, row.Remote = n.row.TunnelAddress(0), far.row.TunnelAddress(0)
	must(t, n.dp.Tunnels().Update(t.Context(), row))

	n.checkSYNs(t, device, tunneledSYN{
		from: row.Remote, to: row.Local, identity: client.row.Identity,
		src: client.addr(), dst: server.echoAt(t, 7001), port: 40000,
	}, []synCase{
		{"any pod", func(*tunneledSYN) {}, ""},
		{"this pod", func(s *tunneledSYN) { s.expected = server.row.Identity }, ""},
		{"an earlier pod", func(s *tunneledSYN) { s.expected = server.row.Identity + 1 }, datapath.DropMoved},
	})
}

// vxlanBytes returns the number of bytes that the node has sent in VXLAN.
func (n *node) vxlanBytes() (bytes uint64) {
	n.ns.do(n.mesh.t, func() {
		link, err := netlink.LinkByIndex(n.device.Index)
		must(n.mesh.t, err)
		bytes = link.Attrs().Statistics.TxBytes
	})
	return bytes
}

// Two nodes use compact TCP only while both offer it, and a connection outlives each change.
func TestCompactTCPIsNegotiated(t *testing.T) {
	t.Parallel()
	m := newEncryptedMesh(t, 1, 2)
	a := m.nodes[0]
	b := m.nodes[1]
	conn := a.addPod(300).ns.mustDial(t, "tcp", b.addPod(300).echoAt(t, 7001))
	wantCompact := func(when string, want bool) {
		t.Helper()
		const size = 1 << 20
		must(t, conn.SetDeadline(time.Now().Add(10*packetTimeout)))
		exchange(t, conn, 1)
		before := []uint64{a.vxlanBytes(), b.vxlanBytes()}
		exchange(t, conn, size)
		for i, n := range m.nodes {
			if inVXLAN := n.vxlanBytes() - before[i]; (inVXLAN < size) != want {
				t.Errorf("%s: %s sent %d bytes in VXLAN, for %d bytes of TCP", when, n.row.Name, inVXLAN, size)
			}
		}
	}
	wantCompact("at first", true)

	b.restart() // It withdraws the offer.
	wantCompact("without one node's offer", false)

	must(t, b.dp.OfferCompactTCP())
	wantCompact("with both offers again", true)
	if unwanted := unwantedDrops(a, b); len(unwanted) != 0 {
		t.Errorf("packets were dropped: %v", unwanted)
	}
}

func TestCompactTCPKeepsTheIPHeader(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	far := m.nodes[1]
	server := n.addPod(300)
	client := far.addPod(300)
	device := n.farWireGuard(far)
	must(t, n.dp.OfferCompactTCP())

	var raw net.PacketConn
	server.ns.do(t, func() {
		var err error
		raw, err = net.ListenPacket("ip4:tcp", "0.0.0.0")
		must(t, err)
	})
	defer raw.Close()
	syn := tunneledSYN{
		from: far.row.TunnelAddress(0), to: n.row.TunnelAddress(0), identity: client.row.Identity,
		src: client.addr(), dst: server.echoAt(t, 7001), port: 40000,
	}
	sent := syn.compact()
	sent[0], sent[1], sent[7] = 0x6b, 0xb0, 33 // DSCP EF with congestion, and a TTL
	device.write(t, sent)

	must(t, raw.SetDeadline(time.Now().Add(packetTimeout)))
	got := make([]byte, 100)
	_, _, _, _, err := raw.(*net.IPConn).ReadMsgIP(got, nil)
	must(t, err)
	if got[1] != 0xbb || got[8] != 32 || got[6] != 0x40 || checksum(got[:20]) != 0 {
		t.Errorf("the pod receives the header %x", got[:20])
	}

	// The response is compact too, with a checksum that is valid for its IPv6 header.
	reply := device.next(t)
	want := tunneledSYN{
		from: syn.to, to: syn.from, identity: server.row.Identity, src: server.addr(), dst: netip.AddrPortFrom(syn.src, 0),
	}.compact()
	pseudo := slices.Concat(reply[8:40], []byte{0, nextTCP}, reply[4:6], reply[40:])
	if !slices.Equal(reply[8:12], want[8:12]) || !slices.Equal(reply[16:40], want[16:40]) || checksum(pseudo) != 0 {
		t.Errorf("the response is\n%x, want the addresses of\n%x", reply, want)
	}
}
