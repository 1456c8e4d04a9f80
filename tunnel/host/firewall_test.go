package host

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/internal/sysctl"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// natTopology is a pod behind a node, and an external machine that has a route
// only to the node.
type natTopology struct {
	t                  *testing.T
	pod, node, outside netns.NsHandle
	sourcePort         int
}

var (
	streetPod     = []netip.Addr{netip.MustParseAddr("10.1.1.5"), netip.MustParseAddr("fd00:10:1:1::5")}
	streetNode    = []netip.Addr{netip.MustParseAddr("198.18.0.2"), netip.MustParseAddr("2001:db8::2")}
	streetOutside = []netip.Addr{netip.MustParseAddr("198.18.0.1"), netip.MustParseAddr("2001:db8::1")}
)

func newNATTopology(t *testing.T) *natTopology {
	s := &natTopology{
		t: t, pod: tunneltest.NewNamespace(t), node: tunneltest.NewNamespace(t),
		outside: tunneltest.NewNamespace(t), sourcePort: 1234,
	}
	ends := func(name, peer string, to netns.NsHandle) {
		tunneltest.In(t, s.node, func() {
			must(t, netlink.LinkAdd(&netlink.Veth{
				LinkAttrs: tunneltest.Attrs(name), PeerName: peer, PeerNamespace: netlink.NsFd(int(to)),
			}))
		})
	}
	ends("cwpod", "eth0", s.pod)
	ends("eth1", "eth0", s.outside)
	give := func(space netns.NsHandle, name string, bits [2]int, addresses []netip.Addr) {
		tunneltest.In(t, space, func() {
			link, err := netlink.LinkByName(name)
			must(t, err)
			must(t, netlink.LinkSetUp(link))
			for i, a := range addresses {
				addr := &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(bits[i], a.BitLen())}}
				if a.Is6() {
					addr.Flags = unix.IFA_F_NODAD
				}
				must(t, netlink.AddrAdd(link, addr))
			}
		})
	}
	gateways := []netip.Addr{netip.MustParseAddr("10.1.1.1"), netip.MustParseAddr("fd00:10:1:1::1")}
	give(s.pod, "eth0", [2]int{24, 64}, streetPod)
	give(s.node, "cwpod", [2]int{24, 64}, gateways)
	give(s.node, "eth1", [2]int{24, 64}, streetNode)
	give(s.outside, "eth0", [2]int{24, 64}, streetOutside)
	tunneltest.In(t, s.pod, func() {
		for _, gw := range gateways {
			must(t, netlink.RouteAdd(&netlink.Route{Gw: gw.AsSlice()}))
		}
	})
	tunneltest.In(t, s.node, func() {
		must(t, sysctl.Set("ipv4/ip_forward", "1"))
		must(t, sysctl.ForwardIPv6())
	})
	tunneltest.AwaitReady(t, s.pod, s.node, s.outside)
	return s
}

// serve echoes TCP and UDP on the external machine's port 7, after the client's
// address and port.
func (s *natTopology) serve() {
	for _, a := range streetOutside {
		at := netip.AddrPortFrom(a, 7).String()
		var stream net.Listener
		var packets net.PacketConn
		tunneltest.In(s.t, s.outside, func() {
			var err error
			stream, err = net.Listen("tcp", at)
			must(s.t, err)
			packets, err = net.ListenPacket("udp", at)
			must(s.t, err)
		})
		s.t.Cleanup(func() { stream.Close(); packets.Close() })
		go func() {
			for {
				conn, err := stream.Accept()
				if err != nil {
					return
				}
				fmt.Fprintf(conn, "%s\n", conn.RemoteAddr())
				conn.Close()
			}
		}()
		go func() {
			buf := make([]byte, 1<<16)
			for {
				n, from, err := packets.ReadFrom(buf)
				if err != nil {
					return
				}
				_, _ = packets.WriteTo(fmt.Appendf(nil, "%s\n%s", from, buf[:n]), from)
			}
		}()
	}
}

// ask sends a datagram or connects from the pod's sourcePort, and returns the
// source that the external machine saw.
func (s *natTopology) ask(network string, to netip.AddrPort, size int) (saw netip.AddrPort, err error) {
	return s.askWithin(tunneltest.Timeout, network, to, size)
}

// askWithin is ask with a timeout, which is short if no response is expected.
func (s *natTopology) askWithin(
	limit time.Duration, network string, to netip.AddrPort, size int,
) (saw netip.AddrPort, err error) {
	tunneltest.In(s.t, s.pod, func() {
		var conn net.Conn
		d := net.Dialer{Timeout: limit, Control: reuse}
		if network == "udp" {
			d.LocalAddr = &net.UDPAddr{Port: s.sourcePort}
		} else {
			d.LocalAddr = &net.TCPAddr{Port: s.sourcePort}
		}
		if conn, err = d.Dial(network, to.String()); err != nil {
			return
		}
		defer conn.Close()
		must(s.t, conn.SetDeadline(time.Now().Add(limit)))
		content := bytes.Repeat([]byte("x"), size)
		if network == "udp" {
			if _, err = conn.Write(content); err != nil {
				return
			}
		}
		var answer []byte
		if network == "udp" {
			buf := make([]byte, 1<<16)
			var n int
			n, err = conn.Read(buf)
			answer = buf[:n]
		} else {
			answer, err = io.ReadAll(conn)
		}
		if err != nil {
			return
		}
		who, rest, _ := strings.Cut(string(answer), "\n")
		if network == "udp" && rest != string(content) {
			err = fmt.Errorf("%d bytes came back of %d", len(rest), size)
			return
		}
		saw, err = netip.ParseAddrPort(who)
	})
	return saw, err
}

// Pod traffic to external destinations gets the node's address, and responses
// reach the pod.
func TestFirewallMasquerades(t *testing.T) {
	s := newNATTopology(t)
	s.serve()
	var f *Firewall
	known := netip.MustParsePrefix("198.18.0.128/25")
	tunneltest.In(t, s.node, func() {
		var err error
		f, err = NewFirewall(FirewallConfig{VXLANPort: vxlan.DefaultPort, PodLinks: "cw", Exclude: []netip.Prefix{known}})
		must(t, err)
	})
	defer f.Close()
	repairs := upkeep.NewRepairs(slog.New(slog.DiscardHandler))
	ensure := func(want bool) {
		t.Helper()
		before := repairs.Counts()["firewall"]
		if err := f.Keep(repairs); err != nil || repairs.Counts()["firewall"] > before != want {
			t.Fatalf("put back: %v, want %v; %v, %q", !want, want, err, repairs.Problems())
		}
	}
	ensure(true)
	ensure(false)
	everything := func(t *testing.T) {
		for i, to := range streetOutside {
			for _, a := range []struct {
				network string
				size    int
			}{{"tcp", 0}, {"udp", 1}, {"udp", 60000}} {
				saw, err := s.ask(a.network, netip.AddrPortFrom(to, 7), a.size)
				if err != nil || saw.Addr() != streetNode[i] || saw.Port() < firstPort {
					t.Errorf("%s with %d bytes to %s: seen as %v (%v), want %s from port %d up",
						a.network, a.size, to, saw, err, streetNode[i], firstPort)
				}
			}
			if _, err := s.ask("udp", netip.AddrPortFrom(to, 9), 1); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("to a port of %s where nobody listens: %v, want the machine's refusal", to, err)
			}
		}
	}
	everything(t)

	t.Run("flushed, and back", func(t *testing.T) {
		tunneltest.In(t, s.node, func() {
			conn, err := nftables.New()
			must(t, err)
			conn.FlushRuleset()
			must(t, conn.Flush())
		})
		ensure(true)
		everything(t)
	})
	t.Run("a rule of somebody else", func(t *testing.T) {
		tunneltest.In(t, s.node, func() {
			conn, err := nftables.New()
			must(t, err)
			table := &nftables.Table{Name: firewallTable, Family: nftables.TableFamilyINet}
			conn.FlushChain(&nftables.Chain{Table: table, Name: "pod-sources"})
			must(t, conn.Flush())
		})
		ensure(true)
	})
	t.Run("beside a firewall that forwards nothing", func(t *testing.T) {
		nft := func(do func(conn *nftables.Conn)) {
			t.Helper()
			tunneltest.In(t, s.node, func() {
				conn, err := nftables.New()
				must(t, err)
				do(conn)
				must(t, conn.Flush())
			})
		}
		var forward []*nftables.Chain
		nft(func(conn *nftables.Conn) { forward = dropForwarded(conn) })
		if _, err := s.askWithin(2*time.Second, "udp", netip.AddrPortFrom(streetOutside[0], 7), 1); err == nil {
			t.Error("the firewall forwards all the same: this shows nothing")
		}
		ensure(true)
		ensure(false)
		everything(t)
		tunneltest.In(t, s.node, func() { must(t, removeFirewall()) })
		nft(func(conn *nftables.Conn) {
			for _, chain := range forward {
				rules, err := conn.GetRules(chain.Table, chain)
				must(t, err)
				if len(rules) > 0 {
					t.Errorf("%d rules are left in the others' chain", len(rules))
				}
				conn.DelTable(chain.Table)
			}
		})
		ensure(true)
	})
	t.Run("where pods are known", func(t *testing.T) {
		there := netip.MustParseAddr("198.18.0.129")
		tunneltest.In(t, s.outside, func() {
			link, err := netlink.LinkByName("eth0")
			must(t, err)
			must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{
				IP: there.AsSlice(), Mask: net.CIDRMask(32, 32),
			}}))
			must(t, netlink.RouteAdd(&netlink.Route{Dst: tunneltest.MustCIDR("10.1.1.0/24"), Gw: streetNode[0].AsSlice()}))
			ln, err := net.Listen("tcp", netip.AddrPortFrom(there, 8).String())
			must(t, err)
			t.Cleanup(func() { ln.Close() })
			go func() {
				conn, err := ln.Accept()
				if err == nil {
					fmt.Fprintf(conn, "%s\n", conn.RemoteAddr())
					conn.Close()
				}
			}()
		})
		if saw, err := s.ask("tcp", netip.AddrPortFrom(there, 8), 0); err != nil || saw.Addr() != streetPod[0] {
			t.Errorf("seen as %v, %v; want the pod's own address", saw, err)
		}
	})
	t.Run("removed", func(t *testing.T) {
		tunneltest.In(t, s.node, func() {
			must(t, Remove())
			must(t, Remove())
			conn, err := nftables.New()
			must(t, err)
			tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
			must(t, err)
			if len(tables) > 0 {
				t.Errorf("left: table %s", tables[0].Name)
			}
		})
	})
}

// Tunnel packets create no conntrack entry. Other packets do.
func TestFirewallLeavesTunnelUntracked(t *testing.T) {
	s := newNATTopology(t)
	tunneltest.In(t, s.node, func() {
		f, err := NewFirewall(FirewallConfig{VXLANPort: vxlan.DefaultPort, PodLinks: "cw"})
		must(t, err)
		defer f.Close()
		must(t, f.Ensure())
	})
	send := func(from netns.NsHandle, to netip.Addr, port uint16) {
		tunneltest.In(t, from, func() {
			conn, err := net.Dial("udp", netip.AddrPortFrom(to, port).String())
			must(t, err)
			defer conn.Close()
			_, err = conn.Write([]byte{8, 0, 0, 0, 0, 0, 1, 0}) // a VXLAN header
			must(t, err)
		})
	}
	for i := range streetNode {
		for _, port := range []uint16{vxlan.DefaultPort, vxlan.DefaultPort + 1} {
			send(s.node, streetOutside[i], port)
			send(s.outside, streetNode[i], port)
		}
	}
	var tracked []string
	tunneltest.In(t, s.node, func() {
		for _, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
			flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, family)
			must(t, err)
			for _, f := range flows {
				if f.Forward.Protocol == unix.IPPROTO_UDP {
					tracked = append(tracked, fmt.Sprint(f.Forward.DstIP, " ", f.Forward.DstPort))
				}
			}
		}
	})
	slices.Sort(tracked)
	want := []string{"198.18.0.1 4790", "198.18.0.2 4790", "2001:db8::1 4790", "2001:db8::2 4790"}
	if !slices.Equal(tracked, want) {
		t.Errorf("tracked are %q, want %q", tracked, want)
	}
}

// Connections for which no port is left are counted.
func TestFirewallCountsMissingPorts(t *testing.T) {
	const ports, connections = 10, 15
	s := newNATTopology(t)
	s.serve()
	var f *Firewall
	tunneltest.In(t, s.node, func() {
		var err error
		f, err = NewFirewall(FirewallConfig{VXLANPort: vxlan.DefaultPort, PodLinks: "cw", firstPort: lastPort - ports + 1})
		must(t, err)
	})
	defer f.Close()
	must(t, f.Ensure())
	answered := 0
	tunneltest.In(t, s.pod, func() {
		for range connections {
			conn, err := net.Dial("udp", netip.AddrPortFrom(streetOutside[0], 7).String())
			must(t, err)
			defer conn.Close()
			_, err = conn.Write([]byte("x"))
			must(t, err)
			must(t, conn.SetReadDeadline(time.Now().Add(200*time.Millisecond)))
			if _, err := conn.Read(make([]byte, 100)); err == nil {
				answered++
			}
		}
	})
	drops, err := f.ConntrackDrops()
	if err != nil || drops.NoPort != connections-ports || drops.Full != 0 {
		t.Errorf("of %d connections through %d ports %d were answered; counted are %+v, %v",
			connections, ports, answered, drops, err)
	}
}

func reuse(_, _ string, c syscall.RawConn) error {
	var failed error
	err := c.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) })
	return errors.Join(err, failed)
}

// Upkeep checks the table on every link change, and thus for every pod. Allocations
// measure a check's work, because they do not depend on the machine's load.
func TestFirewallLookGrowsWithItsRules(t *testing.T) {
	work := func(ranges int) (allocations float64) {
		cfg := FirewallConfig{VXLANPort: 4789, PodLinks: "cw"}
		for i := range ranges {
			cfg.Exclude = append(cfg.Exclude, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 9, byte(i), 0}), 24))
		}
		tunneltest.In(t, tunneltest.NewNamespace(t), func() {
			f, err := NewFirewall(cfg)
			must(t, err)
			defer f.Close()
			// The warm-up run creates the table.
			allocations = testing.AllocsPerRun(1, func() { must(t, f.Ensure()) })
		})
		return allocations
	}
	if few, many := work(25), work(200); many > 2*8*few {
		t.Errorf("a look at 8 times as many ranges allocates %.0f times as often (%.0f and %.0f)", many/few, few, many)
	}
}

func (s *natTopology) firewall(cfg FirewallConfig) {
	tunneltest.In(s.t, s.node, func() {
		f, err := NewFirewall(cfg)
		must(s.t, err)
		defer f.Close()
		must(s.t, f.Ensure())
	})
}

func TestFirewallKeepsPortsPrivileged(t *testing.T) {
	testenv.Default(t)
	s := newNATTopology(t)
	s.serve()
	s.firewall(FirewallConfig{VXLANPort: vxlan.DefaultPort, PodLinks: "cw"})
	for _, s.sourcePort = range []int{665, 1023, 1024, 30080} {
		for i, to := range streetOutside {
			for _, network := range []string{"tcp", "udp"} {
				saw, err := s.ask(network, netip.AddrPortFrom(to, 7), 1)
				inRange := saw.Port() >= firstPort
				if s.sourcePort < 1024 {
					inRange = saw.Port() < 1024
				}
				if err != nil || saw.Addr() != streetNode[i] || !inRange {
					t.Errorf("%s from port %d: seen as %v, %v", network, s.sourcePort, saw, err)
				}
			}
		}
	}
}

func TestFirewallForwardsWithoutMasquerading(t *testing.T) {
	testenv.Default(t)
	s := newNATTopology(t)
	s.serve()
	tunneltest.In(t, s.outside, func() {
		for _, node := range streetNode {
			must(t, netlink.RouteAdd(&netlink.Route{Gw: node.AsSlice()}))
		}
	})
	tunneltest.In(t, s.node, func() {
		conn, err := nftables.New()
		must(t, err)
		dropForwarded(conn)
		must(t, conn.Flush())
	})
	s.firewall(FirewallConfig{VXLANPort: vxlan.DefaultPort, PodLinks: "cw", NoMasquerade: true})
	for i, to := range streetOutside {
		if saw, err := s.ask("tcp", netip.AddrPortFrom(to, 7), 0); err != nil || saw.Addr() != streetPod[i] {
			t.Errorf("seen as %v, %v; want %s", saw, err, streetPod[i])
		}
	}
}

// dropForwarded is "iptables -P FORWARD DROP", as Docker runs it.
func dropForwarded(conn *nftables.Conn) (forward []*nftables.Chain) {
	policy := nftables.ChainPolicyDrop
	for _, family := range []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		table := conn.AddTable(&nftables.Table{Name: "filter", Family: family})
		forward = append(forward, conn.AddChain(&nftables.Chain{
			Name: "FORWARD", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward,
			Priority: nftables.ChainPriorityFilter, Policy: &policy,
		}))
	}
	return forward
}
