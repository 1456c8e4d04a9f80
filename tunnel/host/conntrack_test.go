package host

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/sysctl"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// masquerading is a natTopology with a firewall, a second pod IP in each family, and
// external TCP echo servers on ports 7 and 8.
type masquerading struct {
	*natTopology
	firewall *Firewall
}

func newMasquerading(t *testing.T, cfg FirewallConfig) *masquerading {
	s := &masquerading{natTopology: newNATTopology(t)}
	cfg.VXLANPort = vxlan.DefaultPort
	cfg.PodLinks = "cw"
	if cfg.PodCIDRs == nil {
		cfg.PodCIDRs = []netip.Prefix{netip.PrefixFrom(streetPod[0], 24), netip.PrefixFrom(streetPod[1], 64)}
	}
	tunneltest.In(t, s.node, func() {
		var err error
		s.firewall, err = NewFirewall(cfg)
		must(t, err)
	})
	t.Cleanup(func() { s.firewall.Close() })
	must(t, s.firewall.Ensure())
	tunneltest.In(t, s.pod, func() {
		link, err := netlink.LinkByName("eth0")
		must(t, err)
		for _, ip := range streetPod {
			must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: netlink.NewIPNet(ip.Next().AsSlice()), Flags: unix.IFA_F_NODAD}))
		}
	})
	for _, ip := range streetOutside {
		for _, port := range []uint16{7, 8} {
			tunneltest.In(t, s.outside, func() {
				l, err := net.Listen("tcp", netip.AddrPortFrom(ip, port).String())
				must(t, err)
				t.Cleanup(func() { l.Close() })
				go func() {
					for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
						context.AfterFunc(t.Context(), func() { conn.Close() })
						go func() { _, _ = io.Copy(struct{ io.Writer }{conn}, struct{ io.Reader }{conn}); conn.Close() }()
					}
				}()
			})
		}
	}
	return s
}

func (s *masquerading) dial(from, to netip.Addr, port uint16) (conn net.Conn, err error) {
	tunneltest.In(s.t, s.pod, func() {
		d := net.Dialer{Timeout: tunneltest.Timeout, LocalAddr: &net.TCPAddr{IP: from.AsSlice()}}
		if conn, err = d.Dial("tcp", netip.AddrPortFrom(to, port).String()); err == nil {
			s.t.Cleanup(func() { conn.Close() })
		}
	})
	return conn, err
}

func (s *masquerading) wantEcho(conn net.Conn, err error) net.Conn {
	s.t.Helper()
	must(s.t, err)
	must(s.t, conn.SetDeadline(time.Now().Add(tunneltest.Timeout)))
	_, err = conn.Write([]byte{1})
	must(s.t, err)
	_, err = conn.Read(make([]byte, 1))
	must(s.t, err)
	return conn
}

func (s *masquerading) guard(limit int) (_ *ConntrackGuard, stop func()) {
	g := s.firewall.ConntrackGuard(func(netip.Addr) bool { return true })
	g.limit = limit
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { g.Run(ctx) })
	s.t.Cleanup(running.Wait)
	return g, func() { cancel(); running.Wait() }
}

func (s *masquerading) await(what string, done func() bool) {
	s.t.Helper()
	for start, tick := time.Now(), time.Tick(20*time.Millisecond); !done(); <-tick {
		if time.Since(start) > tunneltest.Timeout {
			s.t.Fatal("timed out waiting for " + what)
		}
	}
}

func TestConntrackShares(t *testing.T) {
	const capacity, overShare = 120, 85
	for _, test := range []struct {
		name      string
		family    int
		limit     int
		firstPort uint16
	}{
		{"entries", 0, capacity, 0}, {"entries, IPv6", 1, capacity, 0},
		{"ports", 0, 0, lastPort - capacity + 1}, {"ports, IPv6", 1, 0, lastPort - capacity + 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			s := newMasquerading(t, FirewallConfig{firstPort: test.firstPort})
			heavy := streetPod[test.family]
			server := streetOutside[test.family]
			var open []net.Conn
			for range overShare {
				open = append(open, s.wantEcho(s.dial(heavy, server, 7)))
			}
			g, stop := s.guard(test.limit)
			usage := func() ConntrackUsage {
				table, ports, err := g.Usage()
				must(t, err)
				if test.limit > 0 {
					return table
				}
				return ports
			}
			s.await("the heaviest pod", func() bool { return usage().Heaviest == heavy })
			s.await("a counted rejection", func() bool {
				if _, err := s.dial(heavy, server, 7); !errors.Is(err, unix.ECONNREFUSED) {
					t.Fatalf("a connection beyond the share: got %v, want a refusal", err)
				}
				return usage().Rejected > 0
			})
			if u := usage(); u.HeaviestUsed != overShare || u.Capacity != capacity {
				t.Errorf("got %+v, want %d of %d", u, overShare, capacity)
			}
			if _, err := s.dial(heavy, server, 8); (err == nil) != (test.limit == 0) {
				t.Errorf("another destination: %v", err)
			}
			s.wantEcho(s.dial(heavy.Next(), server, 7))
			for _, conn := range open {
				s.wantEcho(conn, nil)
			}
			if test.family == 0 {
				for _, conn := range open[:overShare/2] {
					conn.Close()
				}
			} else {
				stop()
			}
			s.await("the end of the rejections", func() bool { _, err := s.dial(heavy, server, 7); return err == nil })
		})
	}
}

// Closed connections make room. They get no pod rejected.
func TestConntrackFreesClosedConnections(t *testing.T) {
	s := newMasquerading(t, FirewallConfig{})
	idle := s.wantEcho(s.dial(streetPod[0], streetOutside[0], 7))
	for range 100 {
		s.wantEcho(s.dial(streetPod[0], streetOutside[0], 7)).Close()
	}
	g, _ := s.guard(120)
	s.await("room", func() bool { table, _, _ := g.Usage(); return table.Used > 0 && table.Used < 50 })
	s.wantEcho(s.dial(streetPod[0], streetOutside[0], 7))
	s.wantEcho(idle, nil)
}

// A FIN whose conntrack entry has expired cannot be masqueraded.
func TestInvalidPacketsDoNotRevealPodIPs(t *testing.T) {
	for _, test := range []struct {
		name   string
		cfg    FirewallConfig
		passes bool
	}{
		{"masqueraded", FirewallConfig{}, false},
		{"excluded", FirewallConfig{Exclude: []netip.Prefix{
			netip.PrefixFrom(streetOutside[0], 32), netip.PrefixFrom(streetOutside[1], 128),
		}}, true},
		{"translated by BPF", FirewallConfig{PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.9.0.0/24")}}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			s := newMasquerading(t, test.cfg)
			for i, network := range []string{"ip4:tcp", "ip6:tcp"} {
				var sniffer net.PacketConn
				tunneltest.In(t, s.outside, func() {
					var err error
					must(t, sysctl.Set("ipv4/conf/all/rp_filter", "0"))
					must(t, sysctl.Set("ipv4/conf/eth0/rp_filter", "0"))
					sniffer, err = net.ListenPacket(network, streetOutside[i].String())
					must(t, err)
				})
				defer sniffer.Close()
				const flags, finAck, syn = 13, 0x11, 0x02
				tunneltest.In(t, s.node, func() { must(t, sysctl.Set("netfilter/nf_conntrack_checksum", "0")) })
				tunneltest.In(t, s.pod, func() {
					conn, err := net.Dial(network, streetOutside[i].String())
					must(t, err)
					defer conn.Close()
					for _, f := range []byte{finAck, syn} {
						_, err = conn.Write([]byte{0: 0x90, 3: 9, 12: 5 << 4, flags: f, 19: 0})
						must(t, err)
					}
				})
				must(t, sniffer.SetDeadline(time.Now().Add(tunneltest.Timeout)))
				first := make([]byte, 100)
				_, from, err := sniffer.ReadFrom(first)
				must(t, err)
				if (first[flags] == finAck) != test.passes {
					t.Errorf("the first packet is from %s, with flags %#x", from, first[flags])
				}
			}
		})
	}
}

func TestConntrackTimeoutsOnlyRise(t *testing.T) {
	s := newMasquerading(t, FirewallConfig{})
	want := func(closeWait, established int) {
		t.Helper()
		tunneltest.In(t, s.node, func() {
			got := [2]int{conntrackSysctl("tcp_timeout_close_wait"), conntrackSysctl("tcp_timeout_established")}
			if got != [2]int{closeWait, established} {
				t.Errorf("got the timeouts %v, want %d and %d", got, closeWait, established)
			}
		})
	}
	want(3600, 432000)
	tunneltest.In(t, s.node, func() { must(t, sysctl.Set("netfilter/nf_conntrack_tcp_timeout_established", "600")) })
	must(t, s.firewall.Keep(upkeep.NewRepairs(slog.New(slog.DiscardHandler))))
	want(3600, 86400)
}

func TestConntrackSize(t *testing.T) {
	for _, test := range []struct{ cpus, gib, want int }{{2, 8, 131072}, {16, 64, 524288}, {192, 768, 1048576}, {64, 3, 524288}} {
		if got := conntrackSize(test.cpus, uint64(test.gib)<<30); got != test.want {
			t.Errorf("%+v: got %d", test, got)
		}
	}
}
