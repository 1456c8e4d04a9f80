package datapath_test

import (
	"crypto/ecdh"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// wireGuardMTU is the MTU inside WireGuard on an IPv4 underlay, in bytes, as on
// Causeway's devices.
const wireGuardMTU = 1440

// BenchmarkWireGuard measures the round trip of a small packet: between pods
// through Causeway's VXLAN in WireGuard, and between nodes through plain
// wireguard-go with its own TUN device. BenchmarkThroughput also covers both.
func BenchmarkWireGuard(b *testing.B) {
	b.Run("causeway", func(b *testing.B) { benchmarkRoundTrips(b, encryptedPods(b)) })
	b.Run("bare", func(b *testing.B) { benchmarkRoundTrips(b, bareTunnel(b)) })
}

// encryptedPods returns the path between pods on two nodes that encrypt all
// traffic.
func encryptedPods(b *testing.B) benchPath {
	m := newEncryptedMesh(b, 1, 2)
	benchmarkMesh(b, m, false)
	from := m.nodes[0].addPod(300)
	to := m.nodes[1].addPod(300)
	return benchPath{from.ns, to.ns, to.addr()}
}

// bareTunnel sets up plain WireGuard between two nodes, with one process each
// like Causeway's.
func bareTunnel(b *testing.B) benchPath {
	m := benchmarkMesh(b, newMesh(b, options{bare: true}, 1, 2), true)
	keys := map[*node]*ecdh.PrivateKey{}
	for _, n := range m.nodes {
		var err error
		keys[n], err = ecdh.X25519().GenerateKey(rand.Reader)
		must(b, err)
	}
	for i, n := range slices.Backward(m.nodes) {
		// Only the first node knows the other's endpoint, and it starts last.
		// Simultaneous handshakes would cancel each other, and an unanswered
		// one is retried only seconds later.
		other := m.nodes[1-i]
		endpoint := ""
		if i == 0 {
			endpoint = fmt.Sprintf("endpoint=%s\n", netip.AddrPortFrom(other.row.Address, wireGuardPorts[0]))
		}
		startBare(b, n.ns, "wg0", fmt.Sprintf("private_key=%s\nlisten_port=%d\npublic_key=%s\n%sallowed_ip=%s/32\n",
			hex.EncodeToString(keys[n].Bytes()), wireGuardPorts[0], hex.EncodeToString(keys[other].PublicKey().Bytes()),
			endpoint, other.plainAddr()))
		n.ns.do(b, func() {
			addAddr(b, "wg0", netip.PrefixFrom(n.plainAddr(), 8))
			up(b, "wg0")
		})
	}
	awaitTunnel(b, m.nodes[0].ns, netip.AddrPortFrom(m.nodes[1].plainAddr(), 9))
	if b.Failed() {
		b.FailNow()
	}
	return benchPath{m.nodes[0].ns, m.nodes[1].ns, m.nodes[1].plainAddr()}
}

// awaitTunnel waits until a closed port is reachable through WireGuard.
func awaitTunnel(b *testing.B, from namespace, to netip.AddrPort) {
	from.do(b, func() {
		for begin := time.Now(); time.Since(begin) < 30*time.Second; {
			if _, err := net.DialTimeout("tcp4", to.String(), 200*time.Millisecond); errors.Is(err, unix.ECONNREFUSED) {
				return
			}
		}
		b.Errorf("%s is not reached through WireGuard", to.Addr())
	})
}

func addAddr(b testing.TB, name string, addr netip.Prefix) {
	link, err := netlink.LinkByName(name)
	must(b, err)
	must(b, netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{
		IP: addr.Addr().AsSlice(), Mask: net.CIDRMask(addr.Bits(), addr.Addr().BitLen()),
	}}))
}

// benchmarkRoundTrips measures sequential round trips of a small UDP packet,
// and reports the median and the 99th percentile.
func benchmarkRoundTrips(b *testing.B, on benchPath) {
	at := netip.AddrPortFrom(on.addr, 7002)
	var server *net.UDPConn
	on.to.do(b, func() {
		var err error
		server, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(at))
		must(b, err)
	})
	defer server.Close()
	go func() {
		buf := make([]byte, 64)
		for {
			n, from, err := server.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			server.WriteToUDPAddrPort(buf[:n], from)
		}
	}()
	client, err := on.from.dial(b, "udp4", at)
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	trip := func(wait time.Duration) (time.Duration, error) {
		begin := time.Now()
		buf := make([]byte, 64)
		must(b, client.SetDeadline(begin.Add(wait)))
		if _, err := client.Write(buf); err != nil {
			return 0, err
		}
		_, err := client.Read(buf)
		return time.Since(begin), err
	}
	if _, err := trip(5 * time.Second); err != nil {
		b.Fatal(err)
	}
	var took []time.Duration
	for b.Loop() {
		d, err := trip(5 * time.Second)
		if err != nil {
			b.Fatal(err)
		}
		took = append(took, d)
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Nanoseconds())/1000, "p50-µs")
	b.ReportMetric(float64(took[len(took)*99/100].Nanoseconds())/1000, "p99-µs")
}
