package underlay

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/conntrack"
	"causeway/tunnel/internal/tunneltest"
)

// ownAddress adds an address to the loopback interface.
func ownAddress(t *testing.T, cidr string) {
	t.Helper()
	lo, err := netlink.LinkByName("lo")
	must(t, err)
	must(t, netlink.LinkSetUp(lo))
	address, err := netlink.ParseAddr(cidr)
	must(t, err)
	must(t, netlink.AddrAdd(lo, address))
}

// connectTo opens a TCP connection to one of the node's addresses, and leaves it open.
func connectTo(t *testing.T, ip string) {
	t.Helper()
	ownAddress(t, ip+"/32")
	listener, err := net.Listen("tcp", ip+":80")
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	conn, err := net.Dial("tcp", ip+":80")
	must(t, err)
	t.Cleanup(func() { conn.Close() })
}

func TestReached(t *testing.T) {
	tunneltest.InNode(t, func() {
		cidr := netip.MustParsePrefix
		cfg := ReachedConfig{Remember: netip.Addr.IsPrivate, Log: slog.New(slog.DiscardHandler)}
		expect := func(r *Reached, when, want string) {
			t.Helper()
			if got := fmt.Sprint(r.Within([]netip.Prefix{cidr("10.0.0.0/8")})); got != want {
				t.Errorf("%s: %s, want %s", when, got, want)
			}
		}

		connectTo(t, "10.9.0.1")
		expect(NewReached(ReachedConfig{Sockets: true, Log: cfg.Log}), "without conntrack", "[10.9.0.1]")

		trackConnections(t)
		connectTo(t, "10.2.1.4")
		connectTo(t, "10.3.1.4")
		connectTo(t, "192.168.0.1")
		ownAddress(t, "10.4.0.1/32")
		silent, err := net.ListenPacket("udp", "10.4.0.1:53")
		must(t, err)
		defer silent.Close()
		_, err = silent.WriteTo([]byte("query"), &net.UDPAddr{IP: net.IPv4(10, 4, 0, 1), Port: 54})
		must(t, err)

		var saved map[netip.Addr]time.Time
		r := NewReached(cfg)
		r.Save = func(seen map[netip.Addr]time.Time) { saved = seen }
		r.SetMesh([]netip.Prefix{cidr("10.3.0.0/16")}, nil)
		expect(r, "beside a peer", "[10.2.1.4]")
		r.SetMesh(nil, nil)
		expect(r, "while the peer leaves", "[10.2.1.4]")
		r.forgetLeaving()
		expect(NewReached(cfg), "for the next agent", "[10.2.1.4]")

		now := time.Now()
		r.sample(now)
		must(t, conntrack.Walk(func(conntrack.Entry) bool { return true }))
		expect(r, "after the connection", "[10.2.1.4]")
		expect(NewReached(ReachedConfig{Saved: saved, Log: cfg.Log}), "after a restart", "[10.2.1.4]")
		r.sample(now.Add(reachedLifetime + time.Second))
		expect(r, "much later", "[]")
		expect(NewReached(ReachedConfig{Saved: saved, Log: cfg.Log}), "after a much later restart", "[]")

		r.Untracked = func(visit func(netip.Addr)) error {
			visit(netip.MustParseAddr("10.3.1.4")) // a former peer's pod
			visit(netip.MustParseAddr("10.5.1.4"))
			return nil
		}
		expect(r, "past conntrack", "[10.5.1.4]")

		r.sample(now)
		saved = nil
		r.sample(now.Add(sampleInterval))
		if saved != nil {
			t.Error("steady traffic is saved at each sample")
		}
		r.sample(now.Add(2 * reachedPrecision))
		if len(saved) != 1 {
			t.Errorf("an address in use is saved as %v, so it will expire", saved)
		}
	})
}

// trackConnections makes netfilter track the namespace's connections.
func trackConnections(t *testing.T) {
	t.Helper()
	conn, err := nftables.New()
	must(t, err)
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "test"})
	chain := conn.AddChain(&nftables.Chain{
		Table: table, Name: "output", Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityFilter,
	})
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{&expr.Ct{Register: 1, Key: expr.CtKeySTATE}}})
	must(t, conn.Flush())
}

func TestForeignHops(t *testing.T) {
	tunneltest.InNode(t, func() {
		for to, via := range map[string]string{
			"128.0.0.0/1": "172.29.0.1", "10.2.1.0/24": "172.29.0.21", "10.3.0.0/16": "172.29.0.1",
		} {
			_, dst, _ := net.ParseCIDR(to)
			must(t, netlink.RouteAdd(&netlink.Route{Dst: dst, Gw: net.ParseIP(via)}))
		}
		must(t, netlink.RouteReplace(&netlink.Route{Gw: net.ParseIP("172.29.0.2")}))
		_, dst, _ := net.ParseCIDR("10.4.0.0/16")
		must(t, netlink.RouteAdd(&netlink.Route{Dst: dst, Gw: net.ParseIP("172.29.0.2")}))

		routes, err := ForeignHops()
		must(t, err)
		routes = slices.DeleteFunc(routes, func(r Route) bool { return r.To.Addr().AsSlice()[0] != 10 })
		const want = "[{10.2.1.0/24 172.29.0.21} {10.3.0.0/16 invalid IP} {10.4.0.0/16 invalid IP}]"
		if got := fmt.Sprint(routes); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func TestInterfaceNetworks(t *testing.T) {
	tunneltest.InNode(t, func() {
		expect := func(want string) {
			t.Helper()
			subnets, filtered, err := InterfaceNetworks()
			if got := fmt.Sprint(subnets, filtered.IsValid()); got != want || err != nil {
				t.Errorf("got %s, %v; want %s", got, err, want)
			}
		}

		// A VPC may use the same addresses.
		ownAddress(t, "100.64.1.5/24")
		expect("[100.64.1.0/24 172.29.0.0/16] false")

		tun := &netlink.Tuntap{Name: "vpn0", Mode: unix.IFF_TUN}
		must(t, netlink.LinkAdd(tun))
		address, err := netlink.ParseAddr("100.101.102.103/32")
		must(t, err)
		must(t, netlink.AddrAdd(tun, address))
		expect("[100.64.1.0/24 172.29.0.0/16] true")
	})
}
