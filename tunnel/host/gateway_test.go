package host

import (
	"bufio"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

var gatewayIPs = []netip.Addr{netip.MustParseAddr("100.64.64.7"), netip.MustParseAddr("fd00:64::7")}

// serveGatewayIPs makes gatewayIPs local on the node.
func (s *natTopology) serveGatewayIPs() (locals *LocalAddresses, routes *VirtualIPs) {
	tunneltest.In(s.t, s.node, func() {
		lo, err := netlink.LinkByName("lo")
		must(s.t, errors.Join(err, netlink.LinkSetUp(lo)))
		locals, err = NewLocalAddresses(streetNode[0], nil)
		must(s.t, err)
		routes, err = NewVirtualIPs(locals)
		must(s.t, errors.Join(err, routes.Add(map[netip.Addr]bool{gatewayIPs[0]: true, gatewayIPs[1]: true})))
	})
	s.t.Cleanup(func() { locals.Close() })
	return locals, routes
}

func (s *natTopology) gatewayRules(cfg GatewayRulesConfig) (rules *GatewayRules) {
	tunneltest.In(s.t, s.node, func() {
		var err error
		rules, err = NewGatewayRules(cfg)
		must(s.t, errors.Join(err, rules.Set(gatewayIPs)))
	})
	s.t.Cleanup(func() { rules.Close() })
	return rules
}

// gatewayState counts the Gateway state in the calling thread's namespace.
func gatewayState(t *testing.T) (routes, groups, tables int) {
	memberships, err := os.ReadFile("/proc/thread-self/net/igmp6")
	must(t, err)
	all, err := new(nftables.Conn).ListTables()
	must(t, err)
	return len(localRoutes(t)), strings.Count(string(memberships), "ff0200000000000000000001ff000007"), len(all)
}

func TestGatewayStateIsKeptAndRemoved(t *testing.T) {
	s := newNATTopology(t)
	locals, _ := s.serveGatewayIPs()
	rules := s.gatewayRules(GatewayRulesConfig{PodLinks: "cw"})
	solicited := new(Solicited)
	tunneltest.In(t, s.node, func() {
		expect := func(when string, wantRoutes, wantOthers int) {
			t.Helper()
			if routes, groups, tables := gatewayState(t); routes != wantRoutes || groups != wantOthers ||
				tables != wantOthers {
				t.Errorf("%s: %d routes, %d multicast groups and %d tables; want %d, %d and %[6]d",
					when, routes, groups, tables, wantRoutes, wantOthers)
			}
		}
		eth1, err := netlink.LinkByName("eth1")
		must(t, err)
		must(t, solicited.Set(map[LinkAddress]bool{{gatewayIPs[1], eth1.Attrs().Index}: true}))
		must(t, locals.Prune(t.Context(), func(func(lb.Frontend) bool) {}, func(identity.ClusterID) bool {
			return true
		}))
		expect("after pruning Services", 2, 1)

		routes, err := NewVirtualIPs(locals) // as after a restart
		must(t, errors.Join(err, Remove()))
		expect("after Remove", 0, 0)
		repairs := upkeep.NewRepairs(slog.New(slog.DiscardHandler))
		repairs.Begin()
		must(t, errors.Join(routes.Keep(repairs), rules.Keep(repairs), solicited.Keep(repairs)))
		expect("after repairs", 2, 1)

		must(t, errors.Join(routes.Retain(map[netip.Addr]bool{gatewayIPs[0]: true}), rules.Clear(),
			new(Solicited).Set(nil)))
		expect("with one address left", 1, 0)
	})
}

// sourceSeen returns the source IP that the external machine sees when a user
// connects from the node's pod-side address.
func (s *natTopology) sourceSeen(uid int, to netip.Addr) (saw netip.Addr) {
	source := netip.MustParseAddr("10.1.1.1")
	if to.Is6() {
		source = netip.MustParseAddr("fd00:10:1:1::1")
	}
	tunneltest.In(s.t, s.node, func() {
		must(s.t, unix.Setfsuid(uid)) // for this thread
		defer unix.Setfsuid(0)
		conn, err := (&net.Dialer{Timeout: tunneltest.Timeout, LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}).Dial("tcp",
			netip.AddrPortFrom(to, 7).String())
		must(s.t, err)
		if err != nil {
			return
		}
		defer conn.Close()
		line, _ := bufio.NewReader(conn).ReadString('\n')
		from, err := netip.ParseAddrPort(strings.TrimSpace(line))
		must(s.t, err)
		saw = from.Addr()
	})
	return saw
}

func (s *natTopology) routePodsBack() {
	tunneltest.In(s.t, s.outside, func() {
		for _, gw := range streetNode {
			must(s.t, netlink.RouteAdd(&netlink.Route{Gw: gw.AsSlice()}))
		}
	})
}

// foreignRule adds a table with one rule, as other software would.
func foreignRule(
	t *testing.T, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority,
	exprs ...expr.Any,
) {
	conn := new(nftables.Conn)
	table := conn.AddTable(&nftables.Table{Name: "foreign-" + string(kind), Family: nftables.TableFamilyINet})
	chain := conn.AddChain(&nftables.Chain{Name: "chain", Table: table, Type: kind, Hooknum: hook, Priority: priority})
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: exprs})
	must(t, conn.Flush())
}

func TestGatewayIsMasqueradedToExternalBackends(t *testing.T) {
	s := newNATTopology(t)
	s.serve()
	s.routePodsBack()
	s.gatewayRules(GatewayRulesConfig{PodLinks: "cw"})
	for i, to := range streetOutside {
		if gateway, other := s.sourceSeen(routing.ProxyUID, to), s.sourceSeen(0, to); gateway != streetNode[i] ||
			other == streetNode[i] {
			t.Errorf("the backend sees the gateway as %s and root as %s; only the gateway should be %s",
				gateway, other, streetNode[i])
		}
	}
}

func TestGatewayKeepsItsSourceBesideAPrimaryPlugin(t *testing.T) {
	s := newNATTopology(t)
	s.serve()
	s.routePodsBack()
	tunneltest.In(t, s.node, func() {
		eth1, err := netlink.LinkByName("eth1")
		must(t, errors.Join(err, netlink.LinkSetDown(eth1), netlink.LinkSetName(eth1, vxlan.DefaultName),
			netlink.LinkSetUp(eth1)))
		must(t, netlink.AddrReplace(eth1, &netlink.Addr{
			IPNet: &net.IPNet{IP: streetNode[1].AsSlice(), Mask: net.CIDRMask(64, 128)}, Flags: unix.IFA_F_NODAD,
		}))
		foreignRule(t, nftables.ChainTypeNAT, nftables.ChainHookPostrouting,
			nftables.ChainPriorityNATSource, &expr.Masq{})
	})
	tunneltest.AwaitReady(t, s.node, s.outside)
	s.gatewayRules(GatewayRulesConfig{Chained: true})
	for i, to := range streetOutside {
		if gateway, other := s.sourceSeen(routing.ProxyUID, to), s.sourceSeen(0, to); gateway == streetNode[i] ||
			other != streetNode[i] {
			t.Errorf("the peer sees the gateway as %s and root as %s; only root should be %s",
				gateway, other, streetNode[i])
		}
	}
}

func TestHostReachesGatewayBesideKubeProxy(t *testing.T) {
	s := newNATTopology(t)
	s.serveGatewayIPs()
	reaches := func(a netip.Addr, limit time.Duration) (ok bool) {
		tunneltest.In(t, s.node, func() {
			// Nothing listens, so a refusal shows that the SYN arrived.
			_, err := net.DialTimeout("tcp", netip.AddrPortFrom(a, 80).String(), limit)
			ok = errors.Is(err, unix.ECONNREFUSED)
		})
		return ok
	}
	tunneltest.In(t, s.node, func() {
		foreignRule(t, nftables.ChainTypeFilter, nftables.ChainHookOutput, nftables.ChainPriorityFilter,
			&expr.Ct{Register: 1, Key: expr.CtKeySTATE},
			&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.NativeEndian.PutUint32(expr.CtStateBitNEW)},
			&expr.Verdict{Kind: expr.VerdictDrop})
	})
	if reaches(gatewayIPs[0], 100*time.Millisecond) {
		t.Fatal("the stand-in for kube-proxy's rule drops nothing")
	}
	s.gatewayRules(GatewayRulesConfig{Chained: true})
	for _, a := range gatewayIPs {
		if !reaches(a, tunneltest.Timeout) {
			t.Errorf("a host process does not reach cluster IP %s", a)
		}
	}
}
