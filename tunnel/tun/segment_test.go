package tun

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"causeway/internal/dev/testenv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// TestSegmentsAreTheKernels sends the same GSO packets twice through a VXLAN
// device on top of this one. The kernel segments them once, and this device
// once. The results must be identical.
func TestSegmentsAreTheKernels(t *testing.T) {
	for _, outer := range []struct {
		name         string
		local, other string
		checksum     bool
	}{
		{"outer IPv4", "10.88.0.1", "10.88.0.2", false},
		{"outer IPv4 with checksums", "10.88.0.1", "10.88.0.2", true},
		{"outer IPv6", "fd88::1", "fd88::2", true},
	} {
		t.Run(outer.name, func(t *testing.T) {
			s := newSplitter(t, netip.MustParseAddr(outer.local), netip.MustParseAddr(outer.other), outer.checksum)
			if !s.device.Tunnels() {
				testenv.KernelLacks(t, "tunnel GSO on TUN devices (Linux 6.17)")
			}
			for _, c := range largePackets() {
				t.Run(c.name, func(t *testing.T) {
					kernel := s.split(t, c, false)
					ours := s.split(t, c, true)
					compare(t, ours, kernel)
					if len(kernel) != c.segments {
						t.Errorf("the kernel makes %d packets, want %d", len(kernel), c.segments)
					}
				})
			}
		})
	}
}

// gsoPacket is a frame for the VXLAN device, with its virtio header.
type gsoPacket struct {
	name     string
	header   header
	frame    []byte
	segments int
	fin      bool // has FIN
}

func largePackets() (all []gsoPacket) {
	for _, family := range []int{4, 6} {
		name := func(s string) string { return fmt.Sprintf("IPv%d %s", family, s) }
		all = append(all,
			tcpPacket(family, 5000, 1300, tcpACK, nil).named(name("TCP")),
			tcpPacket(family, 2600, 1300, tcpACK|tcpPSH, nil).named(name("TCP of two full segments with PSH")),
			tcpPacket(family, 2601, 1300, tcpACK|tcpPSH|tcpFIN, nil).named(name("TCP with FIN and a byte more")),
			tcpPacket(family, 50000, 1201, tcpACK,
				[]byte{1, 1, 8, 10, 1, 2, 3, 4, 5, 6, 7, 8}).named(name("TCP with options and an odd size")),
			tcpPacket(family, 1000, 1300, tcpACK, nil).named(name("TCP in one packet")),
			// Linux 7.3 creates no segment below TCP_MIN_GSO_SIZE, which is 8
			// bytes.
			tcpPacket(family, 3000, 9, tcpACK, nil).named(name("TCP of very small segments")),
			udpPacket(family, 9*1200+77, 1200).named(name("UDP")),
			udpPacket(family, 4*1001, 1001).named(name("UDP of an odd size")),
			udpPacket(family, 900, 1200).named(name("UDP in one packet")),
		)
	}
	return all
}

func (l gsoPacket) named(name string) gsoPacket {
	l.name = name
	return l
}

// frame wraps a transport header and payload in IP and Ethernet.
func frame(family int, protocol byte, transport []byte, checksum int) (frame []byte, networkLength int) {
	ethernet := []byte{0x02, 0, 0, 0, 0, 2, 0x02, 0, 0, 0, 0, 1, 0, 0}
	binary.BigEndian.PutUint16(ethernet[12:], etherType(byte(family)))
	ip := make([]byte, ipv4HeaderLength)
	if family == 4 {
		copy(ip, []byte{0x45, 0, 0, 0, 0x12, 0x34, 0x40, 0, 64, protocol})
		copy(ip[12:], []byte{10, 99, 0, 1, 10, 99, 0, 2})
	} else {
		ip = make([]byte, ipv6HeaderLength)
		ip[0], ip[1], ip[6], ip[7] = 0x60, 0x05, protocol, 64
		ip[8], ip[23], ip[24], ip[39] = 0xfd, 1, 0xfd, 2
	}
	setIPLength(ip, len(ip), len(ip)+len(transport))
	binary.BigEndian.PutUint16(transport[checksum:], pseudo(ip, protocol, len(transport)))
	return append(append(ethernet, ip...), transport...), len(ip)
}

func payload(length int) []byte {
	b := make([]byte, length)
	for i := range b {
		b[i] = byte(i * 31 >> 3)
	}
	return b
}

func tcpPacket(family, length, size int, flags byte, options []byte) gsoPacket {
	tcp := append(make([]byte, tcpHeaderLength), options...)
	binary.BigEndian.PutUint16(tcp, 40000)
	binary.BigEndian.PutUint16(tcp[2:], 80)
	binary.BigEndian.PutUint32(tcp[tcpSequence:], 0xfffff000) // wraps around
	tcp[12], tcp[tcpFlags], tcp[15] = byte(len(tcp)/4)<<4, flags, 200
	headers := len(tcp)
	f, network := frame(family, protocolTCP, append(tcp, payload(length)...), tcpChecksum)
	kind := byte(gsoTCP4)
	if family == 6 {
		kind = gsoTCP6
	}
	l := describe(f, network, headers, kind, length, size, tcpChecksum)
	l.fin = flags&tcpFIN != 0
	return l
}

func udpPacket(family, length, size int) gsoPacket {
	udp := make([]byte, udpHeaderLength)
	binary.BigEndian.PutUint16(udp, 40000)
	binary.BigEndian.PutUint16(udp[2:], 53)
	binary.BigEndian.PutUint16(udp[udpLength:], uint16(udpHeaderLength+length))
	f, network := frame(family, protocolUDP, append(udp, payload(length)...), udpChecksum)
	return describe(f, network, udpHeaderLength, gsoUDP, length, size, udpChecksum)
}

func describe(frame []byte, network, headers int, kind byte, length, size, checksum int) gsoPacket {
	h := header{
		flags: needsChecksum, checksumStart: uint16(ethernetHeaderLength + network), checksumOffset: uint16(checksum),
	}
	if length > size {
		h.gsoType = kind
		h.gsoSize = uint16(size)
		h.headers = uint16(ethernetHeaderLength + network + headers)
	}
	return gsoPacket{header: h, frame: frame, segments: (length + size - 1) / size}
}

// splitter sends frames into a VXLAN device, and reads the result from the TUN
// device below.
type splitter struct {
	ns     namespace
	device *Device
	vxlan  int // index
}

func newSplitter(t *testing.T, local, other netip.Addr, checksum bool) *splitter {
	s := &splitter{ns: newNamespace(t)}
	s.device = open(t, s.ns, "wg0", wireGuardMTU)
	s.ns.do(t, func() {
		// Keep the kernel's own IPv6 traffic off the device.
		must(t, sysctl("net/ipv6/conf/default/disable_ipv6", !local.Is6()))
		must(t, netlink.LinkAdd(&netlink.Vxlan{
			LinkAttrs: attrs("vxlan0"), VxlanId: 42, Port: vxlanPort, Group: other.AsSlice(), SrcAddr: local.AsSlice(),
			UDPCSum: checksum,
		}))
		must(t, sysctl("net/ipv6/conf/vxlan0/disable_ipv6", true))
		if local.Is6() {
			must(t, sysctl("net/ipv6/conf/wg0/addr_gen_mode", true))
		}
		addAddress(t, "wg0", local, local.BitLen()-8)
		up(t, "wg0")
		up(t, "vxlan0")
		link, err := netlink.LinkByName("vxlan0")
		must(t, err)
		s.vxlan = link.Attrs().Index
	})
	return s
}

// split returns the wire packets that a frame produces.
func (s *splitter) split(t *testing.T, l gsoPacket, ours bool) (packets [][]byte) {
	t.Helper()
	offloads := 0
	if ours {
		offloads = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6 | offloadUDP4 | offloadUDP6 |
			offloadTunnel | offloadTunnelChecksum
	}
	must(t, s.device.raw.Control(func(fd uintptr) { must(t, unix.IoctlSetInt(int(fd), unix.TUNSETOFFLOAD, offloads)) }))
	s.ns.do(t, func() { must(t, sendFrame(s.vxlan, l)) })

	// fewer than the segments, so that a Read resumes the previous one's packet
	bufs := make([][]byte, 7)
	sizes := make([]int, 7)
	for i := range bufs {
		bufs[i] = make([]byte, 4+wireGuardMTU)
	}
	must(t, s.device.file.SetReadDeadline(time.Now().Add(10*time.Second)))
	reads := 0
	for len(packets) < l.segments {
		n, err := s.device.Read(bufs, sizes, 4)
		if err != nil {
			t.Fatalf("after %d packets: %v", len(packets), err)
		}
		reads++
		for i := range n {
			if p := bufs[i][4 : 4+sizes[i]]; isVXLAN(p) {
				packets = append(packets, bytes.Clone(p))
			}
		}
	}
	if ours && l.segments > 1 && reads >= l.segments && len(bufs) > 1 {
		t.Errorf("%d packets came one by one", l.segments)
	}
	return packets
}

// isVXLAN distinguishes VXLAN from the IPv6 control traffic of a new interface.
func isVXLAN(p []byte) bool {
	length, protocol := parseIP(p)
	return protocol == protocolUDP && binary.BigEndian.Uint16(p[length+2:]) == vxlanPort
}

func sendFrame(index int, l gsoPacket) error {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1); err != nil {
		return err
	}
	var h [headerSize]byte
	l.header.encode(h[:])
	_, err = unix.SendmsgN(fd, append(h[:10:10], l.frame...), nil, &unix.SockaddrLinklayer{
		Protocol: htons(unix.ETH_P_ALL), Ifindex: index,
	}, 0)
	return err
}

func htons(v uint16) uint16 { return v<<8 | v>>8 }

// compare expects identical packets, except for the initial outer IPv4 ID.
func compare(t *testing.T, got, want [][]byte) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%d packets, want %d", len(got), len(want))
	}
	for i := range got {
		for _, all := range [][][]byte{got, want} {
			w, ok := parse(all[i], vxlanPort)
			if !ok || !w.valid() {
				t.Errorf("packet %d is not sound", i)
			}
		}
	}
	for _, all := range [][][]byte{got, want} {
		countFromZero(all)
	}
	for i := range got {
		if !bytes.Equal(got[i], want[i]) {
			t.Fatalf("packet %d of %d is\n%s, want\n%s", i, len(got), dump(got[i]), dump(want[i]))
		}
	}
}

func countFromZero(packets [][]byte) {
	if packets[0][0]>>4 != 4 {
		return
	}
	first := binary.BigEndian.Uint16(packets[0][4:])
	for _, p := range packets {
		binary.BigEndian.PutUint16(p[4:], binary.BigEndian.Uint16(p[4:])-first)
		setIPLength(p, ipv4HeaderLength, len(p))
	}
}

func dump(p []byte) string { return fmt.Sprintf("%x… (%d bytes)", p[:min(len(p), 140)], len(p)) }
