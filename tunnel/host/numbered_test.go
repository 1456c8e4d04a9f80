package host

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"

	"causeway/identity"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

func TestNumberedNodesShareRoutes(t *testing.T) {
	tunneltest.InNode(t, func() {
		device, err := vxlan.Ensure(vxlan.Config{Address: tunneltest.Self})
		must(t, err)
		routes, err := NewRoutes(device, tunneltest.Self)
		must(t, err)
		defer routes.Close()
		expect := func(when string, want map[string]int) {
			t.Helper()
			have, err := routes.list()
			must(t, err)
			got := map[string]int{}
			for key, mtu := range have {
				got[key.prefix.String()] = mtu
			}
			if !maps.Equal(got, want) {
				t.Errorf("%s: routes are %v, want %v", when, got, want)
			}
		}
		node := func(number, mtu int) identity.Tunnel {
			n := testNode(2, number)
			n.Node = fmt.Sprint("node", number)
			n.Number = uint16(number)
			n.Families = []identity.Family{identity.IPv4}
			n.AddressAliased = true
			n.MTU = mtu
			n.Ranges = identity.Aliases{{
				Real: netip.MustParsePrefix("172.29.0.0/16"), Local: netip.MustParsePrefix("100.66.0.0/16"),
			}}
			return n
		}
		wide := node(1, 1400)
		narrow := node(2, 1300)
		must(t, errors.Join(routes.Update(t.Context(), narrow), routes.Update(t.Context(), wide)))
		expect("with both", map[string]int{
			"100.66.0.0/16": 1300, "254.3.0.1/32": 1400, "254.3.128.1/32": 1400, "254.3.0.2/32": 1300,
			"254.3.128.2/32": 1300,
		})
		must(t, routes.Delete(t.Context(), narrow))
		expect("with one", map[string]int{"100.66.0.0/16": 1400, "254.3.0.1/32": 1400, "254.3.128.1/32": 1400})
		must(t, routes.Delete(t.Context(), wide))
		expect("without them", map[string]int{})
	})
}

func TestMeshPortsEscapeThePluginsSNAT(t *testing.T) {
	s := newNATTopology(t)
	const ours, other = 51871, 51000
	tunneltest.In(t, s.node, func() {
		foreignRule(t, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource,
			&expr.Masq{FullyRandom: true})
	})
	s.firewall(FirewallConfig{
		VXLANPort: vxlan.DefaultPort, Chained: &ChainedRules{Node: streetNode[0], Ports: []uint16{ours}, Numbered: true},
	})
	var server *net.UDPConn
	tunneltest.In(t, s.outside, func() {
		var err error
		server, err = net.ListenUDP("udp4", &net.UDPAddr{Port: 7})
		must(t, err)
	})
	defer server.Close()
	seen := func(port int) uint16 {
		tunneltest.In(t, s.node, func() {
			conn, err := net.DialUDP("udp4", &net.UDPAddr{Port: port}, &net.UDPAddr{
				IP: streetOutside[0].AsSlice(), Port: 7,
			})
			must(t, err)
			defer conn.Close()
			_, err = conn.Write([]byte("hello"))
			must(t, err)
		})
		_, from, err := server.ReadFromUDPAddrPort(make([]byte, 16))
		must(t, err)
		return from.Port()
	}
	if got := seen(ours); got != ours {
		t.Errorf("port %d is seen as %d", ours, got)
	}
	if seen(other) == other && seen(other+1) == other+1 {
		t.Error("the plugin's SNAT does not apply to other ports")
	}
}

func TestL7AddressesEscapeKubeProxy(t *testing.T) {
	s := newNATTopology(t)
	frontend := l7Frontend("100.64.64.7", 7, 1)
	var locals *LocalAddresses
	start := func() {
		tunneltest.In(t, s.node, func() {
			var err error
			locals, err = NewLocalAddresses(streetNode[0], nil)
			must(t, errors.Join(err, locals.Untrack()))
		})
		started := locals
		t.Cleanup(func() { started.Close() })
	}
	s.serve()
	tunneltest.In(t, s.node, func() {
		lo, err := netlink.LinkByName("lo")
		must(t, errors.Join(err, netlink.LinkSetUp(lo)))
		foreignRule(t, nftables.ChainTypeNAT, nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest,
			append(isTo(netip.PrefixFrom(frontend.Address, 32)),
				&expr.Immediate{Register: 1, Data: streetOutside[0].AsSlice()}, &expr.NAT{
					Type: expr.NATTypeDestNAT, Family: 2, RegAddrMin: 1,
				})...)
	})
	s.firewall(FirewallConfig{VXLANPort: vxlan.DefaultPort, PodLinks: "cw"})
	// Nothing listens on the node, whereas kube-proxy's backend responds.
	expect := func(when string, kubeProxy bool) {
		t.Helper()
		s.sourcePort++
		if _, err := s.ask("tcp", netip.AddrPortFrom(frontend.Address, 7), 10); kubeProxy != (err == nil) {
			t.Errorf("%s: the connection ends with %v; want kube-proxy to take it: %v", when, err, kubeProxy)
		}
	}
	start()
	expect("at L4", true)
	must(t, locals.Update(t.Context(), frontend))
	expect("at L7", false)
	start()
	expect("after a restart", false)
	must(t, locals.Update(t.Context(), frontend))
	tunneltest.In(t, s.node, func() {
		conn := new(nftables.Conn)
		conn.DelTable(locals.untracked.table)
		repairs := upkeep.NewRepairs(slog.New(slog.DiscardHandler))
		repairs.Begin()
		must(t, errors.Join(conn.Flush(), locals.Keep(repairs)))
	})
	expect("after a repair", false)
	must(t, locals.Delete(t.Context(), frontend))
	expect("at L4 again", true)
}
