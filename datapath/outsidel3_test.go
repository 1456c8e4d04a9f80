package datapath_test

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/ports"
)

// vpnClient connects a node to a machine as a userspace VPN does: each has a TUN
// device named vpn0, with its address.
func (n *node) vpnClient(t *testing.T, near, far netip.Addr) externalHost {
	t.Helper()
	client := externalHost{ns: newNamespace(t), addr: far}
	connectByVPN(t, [2]namespace{n.ns, client.ns}, [2]netip.Addr{near, far})
	return client
}

func connectByVPN(t *testing.T, machines [2]namespace, addresses [2]netip.Addr) {
	t.Helper()
	open := func(own netip.Addr) *os.File {
		tun := &netlink.Tuntap{
			LinkAttrs: attrs("vpn0"), Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI, Queues: 1, NonPersist: true,
		}
		must(t, netlink.LinkAdd(tun))
		must(t, netlink.LinkSetMTU(tun, 1280))
		must(t, netlink.AddrAdd(tun, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(own, own.BitLen()-8)), Flags: unix.IFA_F_NODAD}))
		up(t, "vpn0")
		return tun.Fds[0]
	}

	var ends [2]*os.File
	for i, ns := range machines {
		ns.do(t, func() { ends[i] = open(addresses[i]) })
	}

	var copying sync.WaitGroup
	for i := range ends {
		copying.Go(func() {
			for packet := make([]byte, 1<<16); ; {
				size, err := ends[i].Read(packet)
				if err != nil {
					return
				}
				ends[1-i].Write(packet[:size]) // The test notices a loss.
			}
		})
	}
	t.Cleanup(func() {
		ends[0].Close()
		ends[1].Close()
		copying.Wait()
	})
}

// Clients on such an interface reach every kind of backend, but only while it is listed.
func TestNodePortOnAnL3Interface(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachVariant(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1)
		n := m.nodes[0]
		near := netip.MustParseAddr("198.51.100.1")
		far := netip.MustParseAddr("198.51.100.9")
		if opts.underlay6 {
			near = netip.MustParseAddr("2001:db8:1::1")
			far = netip.MustParseAddr("2001:db8:1::9")
		}
		client := n.vpnClient(t, near, far)
		at := netip.AddrPortFrom(near, nodePort)

		backends := []*pod{n.addPod(300).serveIdentify(), m.nodes[1].addPod(301).serveIdentify()}
		for _, node := range m.nodes {
			node.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(node.row.Address, 7080)) })
			backends = append(backends, &pod{node: node, row: identity.Endpoint{Address: node.row.Address}})
		}
		wantAnswers := func(to netip.AddrPort, from netip.Addr) {
			t.Helper()
			for _, network := range outsideVariants {
				got, conn := client.ask(t, network, to)
				if got.by != from {
					t.Errorf("%s to %s: answered by %s, want %s", network, to, got.by, from)
				}
				if network == "tcp" {
					exchange(t, conn, 1<<20)
				}
				conn.Close()
			}
		}
		wantRefusal := func(when string) {
			t.Helper()
			n.openOutside(at, false, backends[0])
			defer n.deleteOutsideTarget(backends[0])
			testenv.Eventually(t, when+", the node refuses the port", func() bool {
				conn, err := client.ns.dial(t, "tcp", at)
				if err == nil {
					conn.Close()
					t.Fatalf("%s, the node port is served", when)
				}
				return errors.Is(err, unix.ECONNREFUSED)
			})
		}

		n.serveLinks(t)
		wantRefusal("by default")

		n.config.L3Interfaces = "vpn0 absent0"
		n.restart()
		for _, backend := range backends {
			n.openOutside(at, false, backend)
			wantAnswers(at, backend.addr())
			n.deleteOutsideTarget(backend)
		}

		// The node's own servers are still reached there, also in fragments.
		own := netip.AddrPortFrom(near, 7080)
		n.ns.do(t, func() { serveIdentifyOn(t, own) })
		wantAnswers(own, near)
		for to, want := range map[netip.AddrPort]netip.Addr{own: near, at: backends[1].addr()} {
			n.openOutside(at, false, backends[1])
			conn, err := client.ns.dial(t, "udp", to)
			must(t, err)
			conn.Write(make([]byte, 3000))
			if got, err := readServedBy(conn); err != nil || got.by != want {
				t.Errorf("a fragmented datagram to %s: answered by %s, %v", to, got.by, err)
			}
			conn.Close()
		}
		if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
			t.Errorf("packets were dropped: %v", unwanted)
		}

		n.config.L3Interfaces = ""
		n.restart()
		wantRefusal("after it was removed from the list")
	})
}

// moveUnderlayToVPN gives the IPs of a mesh's two nodes to the ends of a VPN, which then
// carries their tunnel.
func (m *mesh) moveUnderlayToVPN(t *testing.T) {
	t.Helper()
	a := m.nodes[0]
	b := m.nodes[1]
	connectByVPN(t, [2]namespace{a.ns, b.ns}, [2]netip.Addr{a.row.Address, b.row.Address})

	for n, other := range map[*node]*node{a: b, b: a} {
		n.ns.do(t, func() {
			ethernet, err := netlink.LinkByIndex(n.config.UnderlayIndex)
			must(t, err)
			must(t, netlink.LinkDel(ethernet))

			vpn, err := netlink.LinkByName("vpn0")
			must(t, err)
			must(t, netlink.LinkSetMTU(vpn, ethernet.Attrs().MTU))
			n.config.UnderlayIndex = vpn.Attrs().Index
		})
		n.ns.command(t, "ip", "route", "replace", other.row.Address.String(), "dev", "vpn0")
		n.restart()
	}
}

// A node whose own IP is on such an interface serves its node ports there without a setting.
func TestNodePortOnAnL3Underlay(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachVariant(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1)
		n := m.nodes[0]
		other := m.nodes[1]
		m.moveUnderlayToVPN(t)

		// The other node has no frontend, so its processes are ordinary clients.
		client := externalHost{ns: other.ns, addr: other.row.Address}
		at := netip.AddrPortFrom(n.row.Address, nodePort)
		n.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(n.row.Address, 7080)) })
		host := &pod{node: n, row: identity.Endpoint{Address: n.row.Address}}

		for _, backend := range []*pod{n.addPod(300).serveIdentify(), other.addPod(301).serveIdentify(), host} {
			n.openOutside(at, false, backend)
			for _, network := range outsideVariants {
				got, conn := client.ask(t, network, at)
				if got.by != backend.addr() {
					t.Errorf("%s: answered by %s, want %s", network, got.by, backend.addr())
				}
				if network == "tcp" {
					exchange(t, conn, 1<<20)
				}
				conn.Close()
			}
			n.deleteOutsideTarget(backend)
		}
		if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
			t.Errorf("packets were dropped: %v", unwanted)
		}

		// Fragments get a header before the guard sees them. It still rejects a stranger's VXLAN.
		n.openOutside(at, false, host)
		stranger := other.row.Address.Next().Next()
		other.ns.command(t, "ip", "address", "add", stranger.String(), "dev", "vpn0", "nodad")
		other.ns.do(t, func() { must(t, datapath.DetachGuard(other.config.PinDir)) })
		other.ns.do(t, func() {
			from := netip.AddrPortFrom(stranger, 0)
			to := netip.AddrPortFrom(n.row.Address, ports.VXLAN)
			conn, err := net.DialUDP("udp", net.UDPAddrFromAddrPort(from), net.UDPAddrFromAddrPort(to))
			must(t, err)
			defer conn.Close()

			const vxlanFlags = 0x08
			_, err = conn.Write(append([]byte{vxlanFlags}, make([]byte, 3000)...))
			must(t, err)
		})
		testenv.Eventually(t, "the guard drops the first fragment", func() bool { return n.drops(datapath.DropCleartext) == 1 })
	})
}
