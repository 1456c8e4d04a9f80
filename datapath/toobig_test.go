package datapath_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
)

// quoted is the number of bytes of an oversized packet that the ICMP error quotes.
const quoted = 504

// tooBig is a parsed ICMP or ICMPv6 "too big" frame.
type tooBig struct {
	srcMAC, dstMAC net.HardwareAddr
	src, dst       netip.Addr
	mtu            int
	quote          []byte
}

// parseTooBig validates the frame as a receiver would, including checksums.
func parseTooBig(t *testing.T, b []byte, family netip.Addr) (a tooBig) {
	t.Helper()
	header := headerLen(family)
	kind := byte(3)
	code := byte(4)
	if len(b) != 14+header+8+quoted || binary.BigEndian.Uint16(b[12:]) != etherType(family) {
		t.Fatalf("the answer has %d bytes: %x", len(b), b)
	}
	ip := b[14 : 14+header]
	icmp := b[14+header:]
	sum := icmp
	if family.Is6() {
		kind = 2
		code = 0
		a.src, a.dst = netip.AddrFrom16([16]byte(ip[8:])), netip.AddrFrom16([16]byte(ip[24:]))
		sum = pseudoHeader(a.src, a.dst, icmp)
		sum[39] = 58
		if ip[0] != 0x60 || ip[6] != 58 || ip[7] != 64 || int(binary.BigEndian.Uint16(ip[4:])) != len(icmp) {
			t.Errorf("the IPv6 header is %x", ip)
		}
	} else {
		a.src, a.dst = netip.AddrFrom4([4]byte(ip[12:])), netip.AddrFrom4([4]byte(ip[16:]))
		if ip[0] != 0x45 || ip[8] != 64 || ip[9] != 1 || int(binary.BigEndian.Uint16(ip[2:])) != len(b)-14 ||
			checksum(ip) != 0 {
			t.Errorf("the IPv4 header is %x, checksum %x", ip, checksum(ip))
		}
	}
	if icmp[0] != kind || icmp[1] != code || checksum(sum) != 0 {
		t.Errorf("ICMP's header is %x, checksum %x", icmp[:8], checksum(sum))
	}
	a.dstMAC = net.HardwareAddr(b[:6])
	a.srcMAC = net.HardwareAddr(b[6:12])
	a.mtu = int(binary.BigEndian.Uint32(icmp[4:]))
	a.quote = icmp[8:]
	return a
}

// TestTooBigIsAnswered runs the pod program on packets above the path MTU.
func TestTooBigIsAnswered(t *testing.T) {
	t.Parallel()
	bothPods(t, testTooBigIsAnswered)
}

func testTooBigIsAnswered(t *testing.T, opts options) {
	m := newMesh(t, opts, 1, 2)
	n := m.nodes[0]
	far := m.nodes[1]
	pod := n.addPod(300)
	remote := far.addPod(300)
	from := n.row.Address
	if from.Is6() != pod.addr().Is6() {
		from = remote.addr() // The node has no address in the family.
	}
	is6 := pod.addr().Is6()
	good := packet{
		srcMAC: pod.row.MAC, dstMAC: pod.row.HostMAC, src: pod.addr(), dst: remote.addr(), srcPort: 5, dstPort: 7,
		payload: bytes.Repeat([]byte("0123456789a"), 128),
	}
	icmp := func(kind byte) packet {
		p := good
		p.protocol = 1
		p.srcPort = uint16(kind) << 8 // The type is the first byte.
		if is6 {
			p.protocol = 58
		}
		return p
	}
	later := good.bytes()
	later[21] = 1 // IPv4 fragment offset
	for _, c := range []struct {
		name        string
		mtu         int
		packet      []byte
		reportedMTU int // 0 if no error is sent
		families    string
	}{
		{"an odd size", 1301, good.bytes(), 1301, "46"},
		{"smaller than IPv6 can do with", 1000, good.bytes(), 1000, "4"},
		{"smaller than IPv6 can do with", 1000, good.bytes(), 1280, "6"},
		{"an echo request", 1300, icmp(map[bool]byte{false: 8, true: 128}[is6]).bytes(), 1300, "46"},
		{"an error: unreachable", 1300, icmp(map[bool]byte{false: 3, true: 1}[is6]).bytes(), 0, "46"},
		{"an error: time exceeded", 1300, icmp(map[bool]byte{false: 11, true: 3}[is6]).bytes(), 0, "46"},
		{"a later fragment", 1300, later, 0, "4"},
	} {
		if !bytes.Contains([]byte(c.families), []byte{map[bool]byte{false: '4', true: '6'}[is6]}) {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			way := n.tunnelTo(far)
			way.MTU = c.mtu
			must(t, n.dp.Tunnels().Update(t.Context(), way))
			before := n.dropped()
			before[datapath.DropTooBig]++
			verdict, out := n.run(n.dp.PodProgram(), c.packet, skBuff{Ifindex: uint32(pod.row.IfIndex)})
			if after := n.dropped(); !sameCounts(before, after) {
				t.Errorf("drops are %v, want %v", after, before)
			}
			if c.reportedMTU == 0 {
				if verdict != verdictDrop || !bytes.Equal(out, c.packet) {
					t.Errorf("verdict %d, and the packet is %x", int32(verdict), out)
				}
				return
			}
			if verdict != verdictRedirect {
				t.Fatalf("verdict %d", int32(verdict))
			}
			a := parseTooBig(t, out, pod.addr())
			if a.src != from || a.dst != pod.addr() || a.srcMAC.String() != pod.row.HostMAC ||
				a.dstMAC.String() != pod.row.MAC || a.mtu != c.reportedMTU {
				t.Errorf("the answer is from %s %s to %s %s and says %d; want it from %s, saying %d",
					a.srcMAC, a.src, a.dstMAC, a.dst, a.mtu, from, c.reportedMTU)
			}
			if !bytes.Equal(a.quote, c.packet[14:][:quoted]) {
				t.Errorf("it quotes\n%x of\n%x", a.quote, c.packet[14:])
			}
		})
	}
}

// After the first oversized datagram, the pod's kernel rejects such datagrams
// locally, and sends those that fit.
func TestPodLearnsThePathMTU(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachAttachment(t, func(t *testing.T, attachment options) {
		eachPods(t, func(t *testing.T, opts options) {
			opts.clsact = attachment.clsact
			m := newMesh(t, opts, 1, 2)
			n := m.nodes[0]
			far := m.nodes[1]
			client := n.addPod(300)
			at := far.addPod(301).echo()
			m.narrow(1301)
			conn, err := client.ns.dial(t, "udp", at)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			neverFragment(t, conn)
			headers := headerLen(client.addr()) + 8
			if _, err := conn.Write(make([]byte, 1302-headers)); err != nil {
				t.Fatalf("the first datagram: %v", err)
			}
			testenv.Eventually(t, "the pod knows the path's MTU", func() bool { return pathMTU(t, conn) == 1301 })
			// The ICMP error is reported on the socket once.
			conn.Write(nil)
			if _, err := conn.Write(make([]byte, 1302-headers)); !errors.Is(err, unix.EMSGSIZE) {
				t.Errorf("a datagram of one byte more than fits gives %v, want %v", err, unix.EMSGSIZE)
			}
			before := n.drops(datapath.DropTooBig)
			discard(conn)
			exchange(t, conn, 1301-headers)
			if got := n.drops(datapath.DropTooBig) - before; got != 0 {
				t.Errorf("%d packets were too big", got)
			}
			// A socket that allows fragmentation gets fragments that fit. So
			// does the other side, once it has learned the MTU.
			if !answered(t, client.ns, at, 4000, packetTimeout) {
				t.Error("a datagram in pieces is lost")
			}
		})
	})
}

// narrow lowers the MTU of the plain tunnels between all nodes.
func (m *mesh) narrow(mtu int) {
	m.t.Helper()
	for _, n := range m.nodes {
		for _, other := range m.nodes {
			if other != n {
				way := n.tunnelTo(other)
				way.MTU = mtu
				must(m.t, n.dp.Tunnels().Update(m.t.Context(), way))
			}
		}
	}
}

func isIPv6(conn net.Conn) bool {
	return netip.MustParseAddrPort(conn.LocalAddr().String()).Addr().Is6()
}

// onSocket calls f with the connection's socket.
func onSocket(t testing.TB, conn net.Conn, f func(fd int) error) {
	t.Helper()
	raw, err := conn.(interface {
		SyscallConn() (syscall.RawConn, error)
	}).SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { must(t, f(int(fd))) }))
}

// neverFragment makes the socket reject oversized datagrams.
func neverFragment(t testing.TB, conn net.Conn) {
	t.Helper()
	onSocket(t, conn, func(fd int) error {
		if isIPv6(conn) {
			return unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_DO)
		}
		return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO)
	})
}

// pathMTU returns the kernel's path MTU to a connection's peer, in bytes.
func pathMTU(t testing.TB, conn net.Conn) (mtu int) {
	t.Helper()
	onSocket(t, conn, func(fd int) (err error) {
		if isIPv6(conn) {
			mtu, err = unix.GetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU)
		} else {
			mtu, err = unix.GetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU)
		}
		return err
	})
	return mtu
}

// discard drains the connection's pending data.
func discard(conn net.Conn) {
	conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	for err := error(nil); !errors.Is(err, unix.EAGAIN) && !isTimeout(err); {
		_, err = conn.Read(make([]byte, 65536))
	}
	conn.SetDeadline(time.Now().Add(packetTimeout))
}

func isTimeout(err error) bool {
	var timeout net.Error
	return errors.As(err, &timeout) && timeout.Timeout()
}

// TCP continues without a noticeable pause, whichever side sends.
func TestTCPGoesOnWhenTheWayNarrows(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachAttachment(t, func(t *testing.T, attachment options) {
		eachPods(t, func(t *testing.T, opts options) {
			opts.clsact = attachment.clsact
			m := newMesh(t, opts, 1, 2)
			client := m.nodes[0].addPod(300)
			server := m.nodes[1].addPod(301)
			up, err := client.ns.dial(t, "tcp", server.echo())
			if err != nil {
				t.Fatal(err)
			}
			defer up.Close()
			down, err := server.ns.dial(t, "tcp", client.echo())
			if err != nil {
				t.Fatal(err)
			}
			defer down.Close()
			for _, mtu := range slices.Backward([]int{1280, 1350, m.options.podMTU()}) {
				m.narrow(mtu)
				for _, conn := range []net.Conn{up, down} {
					conn.SetDeadline(time.Now().Add(packetTimeout))
					exchange(t, conn, 1<<20)
				}
			}
			for _, n := range m.nodes {
				if n.drops(datapath.DropTooBig) == 0 {
					t.Errorf("%s: nothing was too big", n.row.Name)
				}
			}
		})
	})
}

// A packet from a veth or from virtio, or one that GRO has merged, has a pending checksum.
// The node's link must not write that into the error's quote, which would spoil ICMP's own.
func TestErrorsOfPacketsWithAPendingChecksum(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 2)
		n := m.nodes[0]
		client := newClient(t, m)
		n.computeChecksums()
		n.openOutside(n.nodePort(), false, m.nodes[1].addPod(300).serveIdentify())

		conn, err := client.ns.dial(t, "udp", n.nodePort())
		must(t, err)
		defer conn.Close()
		onSocket(t, conn, func(fd int) error { return discoverMTU(fd, n.row.Address) })
		_, err = conn.Write(bytes.Repeat([]byte("x"), underlayMTU-headerLen(n.row.Address)-8))
		must(t, err)
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.EMSGSIZE) {
			t.Errorf("the client gets %v, want %v", err, unix.EMSGSIZE)
		}
	})
}
