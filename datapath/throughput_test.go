package datapath_test

import (
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/datapath"
	"causeway/internal/dev/testenv/neighbours"
	tunnelhost "causeway/tunnel/host"
	tunnelvxlan "causeway/tunnel/vxlan"
)

// benchmarkMesh makes the nodes realistic, with the netfilter rules of Calico
// and kube-proxy, and Causeway's own unless bare is set.
func benchmarkMesh(b *testing.B, m *mesh, bare bool) *mesh {
	for _, n := range m.nodes {
		n.ns.do(b, func() {
			for _, command := range slices.Concat(neighbours.CalicoNFTables.Add, neighbours.KubeProxy.Add) {
				if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
					b.Errorf("%s: %v: %s", command[0], err, out)
				}
			}
			if bare {
				return
			}
			firewall, err := tunnelhost.NewFirewall(tunnelhost.FirewallConfig{VXLANPort: tunnelvxlan.DefaultPort, PodLinks: "cw"})
			must(b, err)
			must(b, firewall.Ensure())
			must(b, firewall.Close())
		})
	}
	return m
}

// benchPath is a network path for a TCP benchmark.
type benchPath struct {
	from, to namespace
	addr     netip.Addr
}

// newBenchPath sets up a path between pods on two nodes: through Causeway or,
// over the same underlay, through a plain VXLAN device with kernel routing or a
// bare WireGuard tunnel.
func newBenchPath(b *testing.B, way string) benchPath {
	switch way {
	case "encrypted":
		return encryptedPods(b)
	case "bare-wireguard":
		return bareTunnel(b)
	case "by-address":
		m := benchmarkMesh(b, newMesh(b, options{numbered: true}, 1, 2), false)
		from := m.nodes[0].startPod(m.options.inSubnet(7), 300).publish()
		to := m.nodes[1].startPod(m.options.inSubnet(8), 300).publish()
		return benchPath{from.ns, to.ns, from.node.at(to, 0).Addr()}
	case "chained":
		m := benchmarkMesh(b, newMesh(b, options{chained: true}, 1, 2), false)
		from := m.nodes[0].addChainedPod(300)
		to := m.nodes[1].addChainedPod(300)
		return benchPath{from.ns, to.ns, to.addr()}
	}
	o := options{bare: way == "plain-vxlan", sameRanges: way == "same-ranges", noFlows: way == "no-flows"}
	m := benchmarkMesh(b, newMesh(b, o, 1, 2), o.bare)
	if o.bare {
		return benchPath{m.nodes[0].addPlainPod(m.nodes[1]), m.nodes[1].addPlainPod(m.nodes[0]), m.nodes[1].plainAddr()}
	}
	from := m.nodes[0].addPod(300)
	to := m.nodes[1].addPod(300)
	if o.sameRanges {
		return benchPath{from.ns, to.ns, from.node.aliasesOf(to.node).Local(to.addr())}
	}
	if way == "policy" {
		from.restrict(b, to, 1000)
		to.restrict(b, from, 1000)
	}
	return benchPath{from.ns, to.ns, to.addr()}
}

// turnMiB is the amount sent per turn. It is small, so that both paths see the
// same machine load.
const turnMiB = 64

// BenchmarkThroughput alternates TCP between two paths, and reports the Gbit/s
// of each.
func BenchmarkThroughput(b *testing.B) {
	for _, ways := range [][2]string{
		{"causeway", "plain-vxlan"}, {"same-ranges", "causeway"}, {"policy", "causeway"},
		{"encrypted", "bare-wireguard"}, {"flows", "no-flows"},
		{"by-address", "chained"},
	} {
		b.Run(ways[0], func(b *testing.B) {
			paths := [2]benchPath{newBenchPath(b, ways[0]), newBenchPath(b, ways[1])}
			took := [2]time.Duration{}
			for b.Loop() {
				for _, i := range []int{0, 1, 1, 0} {
					took[i] += paths[i].turn(b)
				}
			}
			for i, way := range ways {
				b.ReportMetric(float64(2*b.N*turnMiB<<20*8)/float64(took[i]), way)
			}
		})
	}
}

var chunk = make([]byte, 1<<20)

// turn returns the time until all data of one turn has arrived.
func (s benchPath) turn(b *testing.B) time.Duration { return s.send(b, turnMiB) }

func (s benchPath) send(b *testing.B, mib int) time.Duration {
	at := netip.AddrPortFrom(s.addr, 7001)
	received := s.to.receive(b, netip.AddrPortFrom(netip.IPv4Unspecified(), at.Port()))
	conn, err := s.from.dial(b, "tcp", at)
	if err != nil {
		b.Fatal(err)
	}
	must(b, conn.SetDeadline(time.Time{}))
	began := time.Now()
	for range mib {
		if _, err := conn.Write(chunk); err != nil {
			b.Fatal(err)
		}
	}
	conn.Close()
	if got := <-received; got != int64(mib)<<20 {
		b.Errorf("%d bytes of %d MiB arrived", got, mib)
	}
	return time.Since(began)
}

// receive accepts one connection, and delivers its byte count when it ends.
func (n namespace) receive(t testing.TB, at netip.AddrPort) <-chan int64 {
	var listener net.Listener
	n.do(t, func() {
		var err error
		listener, err = net.Listen("tcp", at.String())
		must(t, err)
	})
	if listener == nil {
		t.FailNow()
	}
	t.Cleanup(func() { listener.Close() })
	received := make(chan int64, 1)
	go func() {
		conn, err := listener.Accept()
		listener.Close()
		if err != nil {
			return
		}
		defer conn.Close()
		// io.Copy would splice, unlike an ordinary application.
		buf := make([]byte, 1<<20)
		sum := int64(0)
		for {
			n, err := conn.Read(buf)
			sum += int64(n)
			if err != nil {
				break
			}
		}
		received <- sum
	}()
	return received
}

func (n *node) plainAddr() netip.Addr { return n.row.PodCIDRs[0].Addr().Next() }

// addPlainPod connects a pod without Causeway: a veth, and a route to the other
// node's pods through a point-to-point VXLAN device.
func (n *node) addPlainPod(other *node) namespace {
	t := n.mesh.t
	pod := newNamespace(t)
	n.ns.do(t, func() {
		must(t, netlink.LinkAdd(&netlink.Vxlan{
			LinkAttrs: attrs("vxlan0"), VxlanId: 42, Port: 4789, Group: other.row.Address.AsSlice(),
			SrcAddr: n.row.Address.AsSlice(),
		}))
		up(t, "vxlan0")
		vxlan, err := netlink.LinkByName("vxlan0")
		must(t, err)
		must(t, netlink.LinkSetMTU(vxlan, podMTU))
		_, err = datapath.CreatePodLink(datapath.PodLinkConfig{
			NetNS: pod.path(), HostLink: "cw0", Address: n.plainAddr(), MTU: podMTU,
		})
		must(t, err)
		// The tunnel has its own addresses, by which the kernel resolves the
		// remote MAC.
		tunnel := func(of *node) netip.Addr {
			a := of.row.Address.As4()
			return netip.AddrFrom4([4]byte{192, 168, a[2], a[3]})
		}
		addr, err := netlink.ParseAddr(tunnel(n).String() + "/16")
		must(t, err)
		must(t, netlink.AddrAdd(vxlan, addr))
		_, to, err := net.ParseCIDR(other.row.PodCIDRs[0].String())
		must(t, err)
		must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: vxlan.Attrs().Index, Dst: to, Gw: tunnel(other).AsSlice()}))
		sysctl(t, "net/ipv4/ip_forward", "1")
	})
	return pod
}
