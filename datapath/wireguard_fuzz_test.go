package datapath_test

import (
	"net/netip"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
)

// FuzzWireGuard has a peer's node send a packet through WireGuard, in either encoding.
// It uses a real device, because a test run cannot omit the Ethernet header.
func FuzzWireGuard(f *testing.F) {
	m := newMesh(f, options{}, 1, 2)
	n := m.nodes[0]
	far := m.nodes[1]
	server := n.addPod(300)
	client := far.addPod(300)
	device := n.farWireGuard(far)
	sources := server.watchSources(f)

	valid := tunneledSYN{
		from: far.row.TunnelAddress(0), to: n.row.TunnelAddress(0), identity: client.row.Identity,
		src: client.addr(), dst: netip.AddrPortFrom(server.addr(), 7001), port: 40000,
	}
	spoofed := valid
	spoofed.src = server.addr().Next()
	for _, encode := range []func(tunneledSYN) []byte{tunneledSYN.inVXLAN, tunneledSYN.compact} {
		// Otherwise a program that drops everything would pass.
		packet := encode(valid)
		device.write(f, packet)
		testenv.Eventually(f, "the pod gets a valid packet", func() bool { return slices.Contains(sources(), valid.src) })

		for _, seed := range [][]byte{packet, encode(spoofed), packet[:len(packet)-10], packet[:41]} {
			f.Add(seed)
		}
	}

	f.Fuzz(func(t *testing.T, packet []byte) {
		// The device rejects what is not IP.
		_, _ = unix.Write(device.fd, packet[:min(len(packet), longestFuzzedPacket)])

		for _, src := range sources() {
			if src != far.row.Address && !far.row.PodCIDRs[0].Contains(src) {
				t.Errorf("the pod got a packet from %s, which is not the sender's, after %x", src, packet)
			}
		}
	})
}

// watchSources returns a function that returns the sources of the IPv4 packets that the
// pod has received since the last call.
func (p *pod) watchSources(t testing.TB) func() []netip.Addr {
	const ipv4InNetworkOrder = 0x0008
	var fd int
	var err error
	p.ns.do(t, func() {
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, ipv4InNetworkOrder)
	})
	must(t, err)
	t.Cleanup(func() { unix.Close(fd) })

	return func() (sources []netip.Addr) {
		for header := make([]byte, 20); ; {
			n, err := unix.Read(fd, header)
			if err != nil {
				return sources
			}
			if n == len(header) {
				sources = append(sources, netip.AddrFrom4([4]byte(header[12:])))
			}
		}
	}
}
