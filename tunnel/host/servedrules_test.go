package host

import (
	"bufio"
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/internal/ports"
	"causeway/tunnel/internal/tunneltest"
)

// mapAllHostPorts sends connections to any local address on to the echo server, as portmap
// does for one port.
func (s *natTopology) mapAllHostPorts() {
	s.serve()
	s.routePodsBack()
	tunneltest.In(s.t, s.node, func() {
		conn := new(nftables.Conn)
		table := conn.AddTable(&nftables.Table{Name: "hostports", Family: nftables.TableFamilyINet})
		for name, hook := range map[string]*nftables.ChainHook{
			"in": nftables.ChainHookPrerouting, "out": nftables.ChainHookOutput,
		} {
			chain := conn.AddChain(&nftables.Chain{
				Name: name, Table: table, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: nftables.ChainPriorityNATDest,
			})
			for _, to := range streetOutside {
				family, _, _ := addressField(to.Is4())
				conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(
					familyIs(family), protocolIs(unix.IPPROTO_TCP), localByFIB(), []expr.Any{
						&expr.Immediate{Register: 1, Data: to.AsSlice()},
						&expr.Immediate{Register: 2, Data: []byte{0, 7}},
						&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1, RegProtoMin: 2},
					})})
			}
		}
		must(s.t, conn.Flush())
	})
}

// expectTranslated checks who gets the pod's and the node's connections. The node has no
// listener, so it refuses those that stay with it.
func (s *natTopology) expectTranslated(to netip.AddrPort, want bool) {
	s.t.Helper()
	for name, from := range map[string]netns.NsHandle{"pod": s.pod, "node": s.node} {
		var err error
		tunneltest.In(s.t, from, func() {
			var conn net.Conn
			conn, err = net.DialTimeout("tcp", to.String(), tunneltest.Timeout)
			if err != nil {
				return
			}
			defer conn.Close()
			must(s.t, conn.SetDeadline(time.Now().Add(tunneltest.Timeout)))
			_, err = bufio.NewReader(conn).ReadString('\n')
		})

		if want && err != nil {
			s.t.Errorf("the %s does not reach the host port at %s: %v", name, to, err)
		}
		if !want && !errors.Is(err, unix.ECONNREFUSED) {
			s.t.Errorf("the %s's connection to %s does not stay with the node: %v", name, to, err)
		}
	}
}

func TestHostPortsDoNotTakeGatewayAddresses(t *testing.T) {
	s := newNATTopology(t)
	s.serveGatewayIPs()
	s.mapAllHostPorts()
	rules := s.gatewayRules(GatewayRulesConfig{Chained: true})

	for i, a := range gatewayIPs {
		listener := netip.AddrPortFrom(a, 443)
		other := netip.AddrPortFrom(a, 8080)

		must(t, rules.Serve(nil, []netip.AddrPort{listener}))
		s.expectTranslated(listener, false)
		s.expectTranslated(other, true)

		must(t, rules.Serve(nil, []netip.AddrPort{netip.AddrPortFrom(a, 0)}))
		s.expectTranslated(listener, false)
		s.expectTranslated(netip.AddrPortFrom(a, 8081), false)
		s.expectTranslated(netip.AddrPortFrom(streetNode[i], 443), true)
	}
}

func TestHostPortsDoNotTakeTheProxysAddresses(t *testing.T) {
	s := newNATTopology(t)
	s.serveGatewayIPs() // for their local routes
	s.mapAllHostPorts()
	podSides := []netip.Addr{netip.MustParseAddr("10.1.1.1"), netip.MustParseAddr("fd00:10:1:1::1")}
	s.firewall(FirewallConfig{VXLANPort: 4789, Chained: &ChainedRules{
		Node: streetNode[0], PodSides: podSides,
		Shadows: []netip.Prefix{netip.PrefixFrom(gatewayIPs[0], 8), netip.PrefixFrom(gatewayIPs[1], 32)},
	}})

	for i, shadow := range gatewayIPs {
		s.expectTranslated(netip.AddrPortFrom(shadow, 80), false)
		s.expectTranslated(netip.AddrPortFrom(podSides[i], ports.PolicyProxy), false)
		s.expectTranslated(netip.AddrPortFrom(podSides[i], 80), true)
		s.expectTranslated(netip.AddrPortFrom(streetNode[i], 80), true)
	}
}
