package datapath_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	tunnelhost "causeway/tunnel/host"
	tunnelvxlan "causeway/tunnel/vxlan"
)

// world is a node that masquerades in BPF, and a server behind a router. The
// server has no route to the pods.
type world struct {
	*node
	pod    *pod
	router externalHost
	server namespace
	at     netip.AddrPort
	source netip.Addr // that the server must see
}

// Netfilter masquerades to the ports from this one on, and BPF to lower ones.
const firstNetfilterPort = 32768

func newWorld(t *testing.T, opts options) *world {
	t.Helper()
	m := newOutsideMesh(t, opts, 1)
	w := &world{node: m.nodes[0], router: newClient(t, m), server: newNamespace(t)}
	gateway := netip.MustParsePrefix("198.51.100.1/24")
	if opts.underlay6 {
		gateway = netip.MustParsePrefix("2001:db8::1/64")
	}
	w.at = netip.AddrPortFrom(gateway.Addr().Next(), 7080)
	w.source = w.row.Address
	w.router.ns.do(t, func() {
		must(t, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: attrs("far"), PeerName: "eth0", PeerNamespace: netlink.NsFd(int(w.server.handle)),
		}))
		assignAddress(t, "far", gateway)
		sysctl(t, "net/ipv4/ip_forward", "1")
		sysctl(t, "net/ipv6/conf/all/forwarding", "1")
	})
	w.server.do(t, func() {
		assignAddress(t, "eth0", netip.PrefixFrom(w.at.Addr(), gateway.Bits()))
		must(t, netlink.RouteAdd(&netlink.Route{Dst: hostRoute(w.row.Address), Gw: gateway.Addr().AsSlice()}))
	})
	awaitReady(t, w.router.ns, w.server)
	w.server.do(t, func() { serveIdentifyOn(t, w.at) })
	w.ns.do(t, func() {
		sysctl(t, "net/ipv6/conf/all/forwarding", "1")
		must(t, netlink.RouteAdd(&netlink.Route{Dst: ipNet(gateway.Masked()), Gw: w.router.addr.AsSlice()}))
		firewall, err := tunnelhost.NewFirewall(tunnelhost.FirewallConfig{VXLANPort: tunnelvxlan.DefaultPort, PodLinks: "cw"})
		must(t, err)
		defer firewall.Close()
		must(t, firewall.Ensure())
	})
	w.restart(&datapath.Masquerade{})
	w.pod = w.addPod(300)
	return w
}

func hostRoute(a netip.Addr) *net.IPNet { return ipNet(netip.PrefixFrom(a, a.BitLen())) }

func (w *world) restart(m *datapath.Masquerade) {
	must(w.mesh.t, w.dp.Close())
	w.config.Masquerade = m
	w.load()
}

// connect opens a connection from a pod, and checks who has masqueraded it.
func (w *world) connect(t *testing.T, from *pod, network string, inBPF bool) net.Conn {
	t.Helper()
	got, conn := externalHost{ns: from.ns}.ask(t, network, w.at)
	t.Cleanup(func() { conn.Close() })
	if got.from.Addr() != w.source || got.from.Port() < firstNetfilterPort != inBPF {
		t.Errorf("the server sees %s as %s; want address %s, and masquerading in BPF: %t",
			conn.LocalAddr(), got.from, w.source, inBPF)
	}
	return conn
}

func TestMasqueradeInBPF(t *testing.T) {
	t.Parallel()
	bothFamilies(t, func(t *testing.T, opts options) {
		w := newWorld(t, opts)
		conn := w.connect(t, w.pod, "tcp", true)
		exchange(t, conn, 4<<20)
		w.connect(t, w.pod, "udp", false)

		t.Run("a closed port", func(t *testing.T) {
			if _, err := w.pod.ns.dial(t, "tcp", netip.AddrPortFrom(w.at.Addr(), 9)); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("got %v, want a refused connection", err)
			}
		})
		t.Run("two pods with one port", func(t *testing.T) {
			other := w.addPod(301)
			port := conn.LocalAddr().(*net.TCPAddr).Port
			other.ns.do(t, func() { sysctl(t, "net/ipv4/ip_local_port_range", portsFrom(port, 1)) })
			exchange(t, w.connect(t, other, "tcp", true), 1000)
			exchange(t, conn, 1000)
		})
		t.Run("an ICMP error lowers the MTU", func(t *testing.T) {
			w.router.ns.do(t, func() {
				must(t, netlink.RouteAdd(&netlink.Route{
					Dst: hostRoute(w.at.Addr()), LinkIndex: linkIndex(t, "far"), MTU: 1300, MTULock: true,
				}))
			})
			exchange(t, w.connect(t, w.pod, "tcp", true), 1<<20)
		})
		t.Run("the host's routes apply", func(t *testing.T) {
			open := w.connect(t, w.pod, "tcp", true)
			route := &netlink.Route{Dst: hostRoute(w.at.Addr()), Type: unix.RTN_BLACKHOLE}
			w.ns.do(t, func() { must(t, netlink.RouteAdd(route)) })
			defer w.ns.do(t, func() { must(t, netlink.RouteDel(route)) })
			if w.pod.ns.connects(t, w.at) {
				t.Error("a new connection ignores the blackhole route")
			}
			testenv.Eventually(t, "an open connection follows the route", func() bool {
				open.SetDeadline(time.Now().Add(200 * time.Millisecond))
				open.Write([]byte("?"))
				_, err := open.Read(make([]byte, 1))
				return err != nil
			})
		})
		t.Run("policy applies", func(t *testing.T) {
			confined := w.addPod(302)
			confined.restrict(t, w.pod, 2)
			if confined.ns.connects(t, w.at) {
				t.Error("a pod connects against its policy")
			}
		})
		t.Run("restarts", func(t *testing.T) {
			w.restart(&datapath.Masquerade{Exclude: []netip.Prefix{netip.PrefixFrom(w.at.Addr(), 24).Masked()}})
			must(t, conn.SetDeadline(time.Now().Add(10*packetTimeout)))
			exchange(t, conn, 1000)
			w.connect(t, w.pod, "tcp", false)

			w.restart(nil)
			before := w.connect(t, w.pod, "tcp", false)
			w.restart(&datapath.Masquerade{})
			w.connect(t, w.pod, "tcp", true)
			exchange(t, before, 1000)
		})
	})
}

func portsFrom(first, count int) string { return fmt.Sprint(first, first+count-1) }

func linkIndex(t *testing.T, name string) int {
	link, err := net.InterfaceByName(name)
	if err != nil {
		t.Error(err)
		return 0
	}
	return link.Index
}

// The host's sockets get the ports of ended connections when its range grows.
func TestMasqueradeFollowsTheEphemeralPorts(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	w := newWorld(t, options{})
	idle := w.connect(t, w.pod, "tcp", true)
	used, conn := w.pod.client().ask(t, "tcp", w.at)
	exchangeAndClose(t, conn, 1)
	w.ns.do(t, func() { sysctl(t, "net/ipv4/ip_local_port_range", "6000 65535") })
	host := pod{ns: w.ns}
	wantAlive(t, host.dialFrom(t, int(used.from.Port()), w.at))
	w.tend(0)
	for range 20 {
		got, conn := w.pod.client().ask(t, "tcp", w.at)
		conn.Close()
		if got.from.Port() >= 6000 {
			t.Fatalf("a pod got port %d, which is the host's", got.from.Port())
		}
	}
	wantAlive(t, idle)
}

func TestMasqueradeTable(t *testing.T) {
	t.Parallel()
	w := newWorld(t, options{})
	w.limitConnections(smallTable)
	idle := w.connect(t, w.pod, "tcp", true)
	neighbor := w.addPod(301)
	neighbor.ns.churn(t, w.at, 4*smallTable)
	wantAlive(t, idle)
	w.wantBounded("masquerades", 2*smallTable)
	// Over its share, a pod is left to netfilter.
	for range smallTable {
		_, conn := neighbor.client().ask(t, "tcp", w.at)
		defer conn.Close()
	}
	w.connect(t, w.pod, "tcp", true)
	if u := w.tableUsage("masqueraded-connections"); u.Lost == 0 || u.Heaviest != neighbor.addr() {
		t.Errorf("the usage is %+v, want rejections and the heaviest pod %s", u, neighbor.addr())
	}
}

func TestMasqueradeNeedsFreePorts(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	w := newWorld(t, options{})
	w.ns.do(t, func() { sysctl(t, "net/ipv4/ip_local_port_range", "1024 60999") })
	w.restart(&datapath.Masquerade{})
	w.connect(t, w.pod, "tcp", false)
	if problems := strings.Join(w.dp.Problems().Messages(), "\n"); !strings.Contains(problems, "ip_local_port_range") {
		t.Errorf("the problems are %q, want the sysctl named", problems)
	}
}

// The default route often uses another interface than the node's IP. The source
// must be the one that netfilter chooses, which UDP reveals.
func TestMasqueradeOnEachLink(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		w := newWorld(t, opts)
		near := netip.MustParsePrefix("203.0.113.1/25")
		extra := netip.MustParsePrefix("203.0.113.129/25")
		if opts.underlay6 {
			near = netip.MustParsePrefix("2001:db8:1::1/64")
			extra = netip.MustParsePrefix("2001:db8:2::1/64")
		}
		old := w.connect(t, w.pod, "tcp", true)
		w.ns.do(t, func() {
			must(t, netlink.LinkAdd(&netlink.Veth{
				LinkAttrs: attrs("eth1"), PeerName: "eth1", PeerNamespace: netlink.NsFd(int(w.server.handle)),
			}))
		})
		routeFrom := func(own netip.Prefix) {
			gateway := own.Addr().Next()
			w.server.do(t, func() { assignAddress(t, "eth1", netip.PrefixFrom(gateway, own.Bits())) })
			w.ns.do(t, func() {
				assignAddress(t, "eth1", own)
				must(t, netlink.RouteReplace(&netlink.Route{Dst: hostRoute(w.at.Addr()), Gw: gateway.AsSlice()}))
			})
			awaitReady(t, w.ns, w.server)
			w.source = own.Addr()
		}

		routeFrom(near)
		unserved := w.connect(t, w.pod, "tcp", false) // Nothing would translate the replies yet.
		w.serveLinks(t)
		exchange(t, w.connect(t, w.pod, "tcp", true), 1<<20)
		exchange(t, unserved, 1000)
		w.connect(t, w.pod, "udp", false)
		testenv.Eventually(t, "a connection from the former source address is reset", func() bool {
			old.SetDeadline(time.Now().Add(200 * time.Millisecond))
			_, err := old.Write([]byte("?"))
			if err == nil {
				_, err = old.Read(make([]byte, 1))
			}
			return errors.Is(err, unix.ECONNRESET)
		})

		routeFrom(extra)
		w.serveLinks(t)
		byNetfilter, conn := externalHost{ns: w.pod.ns}.ask(t, "udp", w.at)
		conn.Close()
		w.source = byNetfilter.from.Addr()
		w.connect(t, w.pod, "tcp", !opts.underlay6)
	})
}

func assignAddress(t *testing.T, name string, p netip.Prefix) {
	link, err := netlink.LinkByName(name)
	must(t, err)
	must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(p), Flags: unix.IFA_F_NODAD}))
	up(t, name)
}
