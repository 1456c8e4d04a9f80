package host

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

func TestKubeProxyCannotServeRestrictedPorts(t *testing.T) {
	testenv.Root(t)
	t.Run("with nft_fib", func(t *testing.T) { testRestrictedPorts(t, true) })
	t.Run("without", func(t *testing.T) { testRestrictedPorts(t, false) })
}

func testRestrictedPorts(t *testing.T, hasFIB bool) {
	s := newNATTopology(t)
	s.serve()
	// Like kube-proxy, these rules send every connection to a backend.
	tunneltest.In(t, s.node, func() {
		conn := new(nftables.Conn)
		table := conn.AddTable(&nftables.Table{Name: "kube-proxy", Family: nftables.TableFamilyINet})
		chain := conn.AddChain(&nftables.Chain{
			Name: "services", Table: table, Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPrerouting,
			Priority: nftables.ChainPriorityNATDest,
		})
		for i, family := range []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6} {
			conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: append(familyIs(family),
				&expr.Immediate{Register: 1, Data: streetOutside[i].AsSlice()},
				&expr.Immediate{Register: 2, Data: binaryutil.BigEndian.PutUint16(7)},
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1, RegProtoMin: 2},
			)})
		}
		must(t, conn.Flush())
	})
	s.firewall(FirewallConfig{VXLANPort: vxlan.DefaultPort, PodLinks: "cw"})
	key := func(ip netip.Addr, port uint16) lb.FrontendKey {
		return lb.FrontendKey{Address: ip, Port: port, Protocol: l4.TCP}
	}
	four := netip.MustParseAddr("100.64.64.7")
	six := netip.MustParseAddr("fd00:64::7")
	all := Restrictions{
		Translated: []lb.FrontendKey{key(four, 80), key(six, 80)},
		Proxied:    []lb.FrontendKey{key(streetNode[0], 81), key(streetNode[1], 81)},
		NodePorts:  []lb.FrontendKey{key(netip.Addr{}, 30080)},
	}
	expect := func(when string, restricted bool) {
		t.Helper()
		for _, c := range []struct {
			to       lb.FrontendKey
			affected bool
		}{
			{key(four, 80), true}, {key(six, 80), true}, {key(streetNode[0], 81), true}, {key(streetNode[1], 81), true},
			{key(streetNode[0], 30080), true}, {key(streetNode[1], 30080), true},
			{key(four, 81), false}, {key(four, 30080), false}, {key(six, 30080), false},
			{key(streetNode[1], 30081), false},
		} {
			s.sourcePort++
			_, err := s.ask("tcp", netip.AddrPortFrom(c.to.Address, c.to.Port), 10)
			if rejected := restricted && c.affected; (rejected && !errors.Is(err, unix.ECONNREFUSED)) || (!rejected && err != nil) {
				t.Errorf("%s: a connection to %s ends with %v; want it refused: %v", when, c.to, err, rejected)
			}
		}
	}
	var rules *RestrictedRules
	start := func() {
		tunneltest.In(t, s.node, func() {
			started, err := NewRestrictedRules(netip.PrefixFrom(four, 24), netip.PrefixFrom(six, 64))
			must(t, err)
			rules = started
			if !hasFIB { // The kernel rejects a lookup without flags too.
				rules.f.chains = restrictedChains(&expr.Fib{Register: 1})
			}
			t.Cleanup(func() { started.Close() })
		})
	}
	set := func(to Restrictions, complete bool) {
		t.Helper()
		_, err := rules.Set(to, complete)
		must(t, err)
	}
	start()
	expect("at first", false)
	set(all, true)
	expect("when restricted", true)
	start()
	set(Restrictions{}, false)
	expect("after a restart", true)
	tunneltest.In(t, s.node, func() {
		conn := new(nftables.Conn)
		repairs := upkeep.NewRepairs(slog.New(slog.DiscardHandler))
		repairs.Begin()
		must(t, rules.Keep(repairs))
		if counts := repairs.Counts(); counts["firewall"] > 0 {
			t.Errorf("an intact table was repaired: %v", counts)
		}
		conn.DelTable(rules.table)
		must(t, errors.Join(conn.Flush(), rules.Keep(repairs)))
	})
	expect("after a repair", true)
	tunneltest.In(t, s.node, func() {
		for _, cidr := range []string{"100.64.65.0/24", "100.64.65.0/32", "100.64.66.0/32", "fd00:65::/64"} {
			to, _ := netlink.ParseIPNet(cidr)
			must(t, netlink.RouteAdd(&netlink.Route{
				Dst: to, LinkIndex: 1, Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
			}))
		}
	})
	s.sourcePort++
	if _, err := s.ask("tcp", netip.MustParseAddrPort("100.64.65.1:30080"), 10); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("before the agent sees a new address, a connection to it ends with %v", err)
	}
	for ip, local := range map[string]bool{
		"100.64.65.255": true, "100.64.66.0": true, "100.64.66.1": false, "fd00:65::9": true, "fd00:65:0:1::9": false,
	} {
		local = local || !hasFIB // The rules above translate every address.
		s.sourcePort++
		_, err := s.ask("tcp", netip.AddrPortFrom(netip.MustParseAddr(ip), 30080), 10)
		if (local && !errors.Is(err, unix.ECONNREFUSED)) || (!local && err != nil) {
			t.Errorf("with new addresses: a connection to %s ends with %v; want it refused: %v", ip, err, local)
		}
	}
	set(Restrictions{}, true)
	expect("once the agent knows better", false)

	// IPVS sets no NAT status, and takes what routing delivers to the node, as a socket does.
	set(all, true)
	const atNewAddress = "100.64.65.2:30080"
	tunneltest.In(t, s.node, func() {
		conn := new(nftables.Conn)
		conn.DelTable(&nftables.Table{Name: "kube-proxy", Family: nftables.TableFamilyINet})
		must(t, conn.Flush())
		must(t, netlink.LinkSetUp(&netlink.Device{Index: 1}))

		listener, err := net.Listen("tcp", ":30080")
		must(t, err)
		t.Cleanup(func() { listener.Close() })
		if _, err := net.DialTimeout("tcp", atNewAddress, tunneltest.Timeout); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("without NAT, the node's own connection ends with %v", err)
		}
	})
	s.sourcePort++
	if _, err := s.ask("tcp", netip.MustParseAddrPort(atNewAddress), 10); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("without NAT, a pod's connection ends with %v", err)
	}
}
