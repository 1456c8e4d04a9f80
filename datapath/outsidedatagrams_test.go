package datapath_test

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
)

// newEchoShop creates an external client, a node, and an echo server of each
// kind that can back its node port.
func newEchoShop(t *testing.T, opts options) (n *node, client externalHost, backends map[string]*pod) {
	t.Helper()
	m := newOutsideMesh(t, opts, 1, 2)
	n, client = m.nodes[0], newClient(t, m)
	backends = map[string]*pod{"a pod here": n.addPod(300), "a pod there": m.nodes[1].addPod(300)}
	for i, where := range []string{"the node itself", "the other node itself"} {
		backends[where] = &pod{
			node: m.nodes[i], ns: m.nodes[i].ns, row: identity.Endpoint{Address: m.nodes[i].row.Address},
		}
	}
	for _, b := range backends {
		b.ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(b.addr(), 7080)) })
	}
	return n, client, backends
}

// dialUDP opens a socket that allows fragmentation, as DNS resolvers and
// servers do.
func (c externalHost) dialUDP(t *testing.T, to netip.AddrPort) net.Conn {
	t.Helper()
	conn, err := c.ns.dial(t, "udp", to)
	must(t, err)
	if to.Addr().Is4() {
		onSocket(t, conn, func(fd int) error {
			return unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT)
		})
	}
	return conn
}

// External clients' datagrams and their responses may have any size, with any
// backend.
func TestDatagramsOfAnySize(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, backends := newEchoShop(t, opts)
		for where, backend := range backends {
			t.Run(where, func(t *testing.T) {
				n.openOutside(n.nodePort(), false, backend)
				defer n.deleteOutsideTarget(backend)
				conn := client.dialUDP(t, n.nodePort())
				defer conn.Close()
				if opts.underlay6 { // Only the sender may fragment IPv6, so it must learn the path MTU first.
					testenv.Eventually(t, "a datagram as large as the client's link is answered", func() bool {
						must(t, conn.SetDeadline(time.Now().Add(100*time.Millisecond)))
						conn.Write(make([]byte, underlayMTU-48))
						_, err := conn.Read(make([]byte, underlayMTU))
						return err == nil
					})
				}
				for _, size := range []int{1, 1363, 1400, 1452, 1472, 1473, 3000, 9000, 65000} {
					must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
					sent := make([]byte, size)
					got := make([]byte, 65536)
					rand.Read(sent)
					conn.Write(sent)
					if length, err := conn.Read(got); err != nil || !bytes.Equal(got[:length], sent) {
						t.Errorf("%d bytes: %d come back, and are others: %v", size, length, err)
					}
				}
			})
		}
		unwanted := unwantedDrops(n.mesh.nodes...)
		delete(unwanted, datapath.DropTooBig)
		if len(unwanted) != 0 {
			t.Errorf("packets were dropped: %v", unwanted)
		}
	})
}

// A datagram arrives even if its last fragment is first. Fragments that are not
// for a service are left to the node's stack.
func TestFragmentsInAnyOrder(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, backends := newEchoShop(t, opts)
		own := netip.AddrPortFrom(n.row.Address, 7000)
		n.ns.do(t, func() { serveEcho(t, own) })
		id := uint16(0)
		ask := func(where string, to netip.AddrPort) {
			conn := client.dialUDP(t, to)
			defer conn.Close()
			for _, size := range []int{2500, 9000, 65000} {
				id++
				sent := make([]byte, size)
				got := make([]byte, 65536)
				rand.Read(sent)
				client.sendBackwards(t, addrPortOf(conn.LocalAddr()), to, id, sent)
				if length, err := conn.Read(got); err != nil || !bytes.Equal(got[:length], sent) {
					t.Errorf("%s, %d bytes: %d come back, and are others: %v", where, size, length, err)
				}
			}
		}
		for where, backend := range backends {
			n.openOutside(n.nodePort(), false, backend)
			ask(where, n.nodePort())
			n.deleteOutsideTarget(backend)
		}
		ask("no service", own)
	})
}

// sendBackwards sends a datagram's fragments in reverse order.
func (c externalHost) sendBackwards(t *testing.T, from, to netip.AddrPort, id uint16, payload []byte) {
	t.Helper()
	udp := binary.BigEndian.AppendUint16(nil, from.Port())
	udp = binary.BigEndian.AppendUint16(udp, to.Port())
	udp = binary.BigEndian.AppendUint16(udp, uint16(8+len(payload)))
	udp = append(append(udp, 0, 0), payload...)
	binary.BigEndian.PutUint16(udp[6:], checksum(pseudoHeader(from.Addr(), to.Addr(), udp)))
	var fragments [][]byte
	for at := 0; at < len(udp); at += 1448 {
		part := udp[at:min(at+1448, len(udp))]
		fragments = append(fragments, fragment(from.Addr(), to.Addr(), id, at, at+len(part) < len(udp), part))
	}
	slices.Reverse(fragments)
	c.ns.do(t, func() {
		family := unix.AF_INET6
		dst := unix.Sockaddr(&unix.SockaddrInet6{Addr: to.Addr().As16()})
		if to.Addr().Is4() {
			family, dst = unix.AF_INET, &unix.SockaddrInet4{Addr: to.Addr().As4()}
		}
		fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		must(t, err)
		defer unix.Close(fd)
		for _, f := range fragments {
			must(t, unix.Sendto(fd, f, 0, dst))
		}
	})
}

// fragment builds an IP fragment with part of a UDP datagram, at an offset in
// bytes.
func fragment(from, to netip.Addr, id uint16, at int, more bool, part []byte) []byte {
	if from.Is4() {
		ip := []byte{0x45, 0, 0, 0, byte(id >> 8), byte(id), 0, 0, 64, unix.IPPROTO_UDP, 0, 0}
		binary.BigEndian.PutUint16(ip[2:], uint16(20+len(part)))
		binary.BigEndian.PutUint16(ip[6:], uint16(at/8)|map[bool]uint16{true: 0x2000}[more])
		return fmt.Appendf(ip, "%s%s%s", from.AsSlice(), to.AsSlice(), part)
	}
	ip := []byte{0x60, 0, 0, 0, 0, 0, unix.IPPROTO_FRAGMENT, 64}
	binary.BigEndian.PutUint16(ip[4:], uint16(8+len(part)))
	header := []byte{unix.IPPROTO_UDP, 0, 0, 0, 0, 0, byte(id >> 8), byte(id)}
	binary.BigEndian.PutUint16(header[2:], uint16(at)|map[bool]uint16{true: 1}[more])
	return fmt.Appendf(ip, "%s%s%s%s", from.AsSlice(), to.AsSlice(), header, part)
}
