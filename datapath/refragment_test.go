package datapath_test

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
)

// ipv6MinMTU is the packet size that every IPv6 path must carry, in bytes.
const ipv6MinMTU = 1280

// If the path is narrower than the IPv6 minimum MTU, the tunnel packet inside
// WireGuard may be fragmented. No IPv4 packet with DF may.
func TestSmallIPv6PacketsAreCut(t *testing.T) {
	t.Parallel()
	eachAttachment(t, func(t *testing.T, opts options) {
		opts.ranges = []int{4, 6} // The tunnel addresses use the first range's family.
		m := newMesh(t, opts, 1, 2)
		n := m.nodes[0]
		far := m.nodes[1]
		pod := n.addPod(300)
		remote := far.addPod(300)
		device := n.farWireGuard(far)
		narrow := n.encryptedTo(far, 0, 0)
		narrow.MTU = 1200
		wide := narrow
		wide.MTU = ipv6MinMTU
		for _, c := range []struct {
			name        string
			way         identity.Tunnel
			from, to    netip.Addr
			size        int
			cut         bool
			reportedMTU int // 0 if the packet is sent
		}{
			{"IPv6 that fits", narrow, pod.row.Address6, remote.row.Address6, 1200, false, 0},
			{"IPv6, one byte larger", narrow, pod.row.Address6, remote.row.Address6, 1201, true, 0},
			{"IPv6 of the least MTU", narrow, pod.row.Address6, remote.row.Address6, 1280, true, 0},
			{"IPv6 of the least MTU, which fits", wide, pod.row.Address6, remote.row.Address6, 1280, false, 0},
			{"IPv6 of more", narrow, pod.row.Address6, remote.row.Address6, 1281, false, 1280},
			{"IPv4 that fits", narrow, pod.row.Address, remote.row.Address, 1200, false, 0},
			{"IPv4, one byte larger", narrow, pod.row.Address, remote.row.Address, 1201, false, 1200},
		} {
			t.Run(c.name, func(t *testing.T) {
				must(t, n.dp.Tunnels().Update(t.Context(), c.way))
				conn, err := pod.ns.dial(t, "udp", netip.AddrPortFrom(c.to, 7000))
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				neverFragment(t, conn)
				icmp := listenICMP4(t, pod)
				before := n.drops(datapath.DropTooBig)
				if _, err := conn.Write(make([]byte, c.size-headerLen(c.to)-8)); err != nil {
					t.Fatal(err)
				}
				if c.reportedMTU != 0 {
					// Some kernels raise an IPv4 path MTU to 1280, so only the error has the exact value.
					if c.to.Is4() {
						wantReportedMTU(t, icmp, c.reportedMTU)
					}
					testenv.Eventually(t, "the pod knows the MTU", func() bool {
						mtu := pathMTU(t, conn)
						return mtu == c.reportedMTU || mtu == ipv6MinMTU
					})
					if got := n.drops(datapath.DropTooBig) - before; got != 1 {
						t.Errorf("%d packets were too big, want 1", got)
					}
					return
				}
				ip := device.next(t)
				p, ok := parseOuter(ip)
				if !ok || p.length != c.size+50 || p.src != narrow.Local || p.dst != narrow.Remote ||
					p.dontFragment == c.cut || p.fragment {
					t.Errorf("what left is %+v", p)
				}
				if want := map[bool]byte{true: 0x10}[c.cut]; ip[1] != want {
					t.Errorf("its type of service is %#x, want %#x", ip[1], want)
				}
				if _, err := conn.Write(nil); errors.Is(err, unix.EMSGSIZE) {
					t.Errorf("the pod was told: %v", err)
				}
				device.next(t)
			})
		}
	})
}

func listenICMP4(t *testing.T, p *pod) (conn net.PacketConn) {
	t.Helper()
	var err error
	p.ns.do(t, func() { conn, err = net.ListenPacket("ip4:icmp", "0.0.0.0") })
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { conn.Close() })
	return conn
}

// wantReportedMTU checks the next ICMP message, which must be "fragmentation needed".
func wantReportedMTU(t *testing.T, icmp net.PacketConn, want int) {
	t.Helper()
	message := make([]byte, 1500)
	must(t, icmp.SetReadDeadline(time.Now().Add(packetTimeout)))
	if _, _, err := icmp.ReadFrom(message); err != nil {
		t.Fatal(err)
	}

	mtu := int(binary.BigEndian.Uint16(message[6:]))
	if message[0] != 3 || message[1] != 4 || mtu != want {
		t.Errorf("the pod got ICMP type %d, code %d with the MTU %d, want type 3, code 4 with %d", message[0], message[1], mtu, want)
	}
}

// A kernel that accepts no IPv4 path MTU below 1280 sends packets of that size without DF.
func TestDatagramsCrossAPathBelowTheIPv6Minimum(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	far := m.nodes[1]
	pod := n.addPod(300)
	remote := far.addPod(300)
	device := n.farWireGuard(far)
	narrow := n.encryptedTo(far, 0, 0)
	narrow.MTU = 1200
	must(t, n.dp.Tunnels().Update(t.Context(), narrow))

	conn, err := pod.ns.dial(t, "udp", netip.AddrPortFrom(remote.row.Address, 7000))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	onSocket(t, conn, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT)
	})
	if _, err := conn.Write(make([]byte, ipv6MinMTU-headerLen(remote.row.Address)-8)); err != nil {
		t.Fatal(err)
	}

	if p, ok := parseOuter(device.next(t)); !ok || p.length != ipv6MinMTU+50 || p.dontFragment {
		t.Errorf("what left is %+v, want the whole datagram in a packet that WireGuard may fragment", p)
	}
}

// TestNothingElseIsCut runs the pod program on a packet of the IPv6 minimum
// MTU, where the tunnel is unencrypted or is itself IPv6.
func TestNothingElseIsCut(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	for name, c := range map[string]struct {
		opts      options
		encrypted bool
	}{
		"on the underlay":     {options{ranges: []int{4, 6}}, false},
		"in a tunnel of IPv6": {options{ranges: []int{6}}, true},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, c.opts, 1, 2)
			n := m.nodes[0]
			far := m.nodes[1]
			pod := n.addPod(300)
			remote := far.addPod(300)
			from := pod.row.Address6
			to := remote.row.Address6
			if !from.IsValid() {
				from = pod.row.Address
				to = remote.row.Address
			}
			way := n.tunnelTo(far)
			if c.encrypted {
				way = n.encryptedTo(far, 0, 0)
			}
			way.MTU = 1200
			must(t, n.dp.Tunnels().Update(t.Context(), way))
			in := packet{
				srcMAC: pod.row.MAC, dstMAC: pod.row.HostMAC, src: from, dst: to, payload: make([]byte, ipv6MinMTU-48),
			}.bytes()
			_, out := n.run(n.dp.PodProgram(), in, skBuff{Ifindex: uint32(pod.row.IfIndex)})
			if reportedMTU := binary.BigEndian.Uint32(out[14+40+4:]); n.drops(datapath.DropTooBig) != 1 ||
				reportedMTU != ipv6MinMTU {
				t.Errorf("%d packets were too big, and %d was told", n.drops(datapath.DropTooBig), reportedMTU)
			}
		})
	}
}
