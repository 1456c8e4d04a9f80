package datapath_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/neighbours"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// asPod returns a machine's own network as a backend.
func (n *node) asPod(ns namespace, address netip.Addr) *pod {
	return &pod{
		node: n, ns: ns, row: identity.Endpoint{Address: address, IfIndex: datapath.NodeLink, Identity: identity.Host},
	}
}

// orders returns the ways in which a socket can reach a backend under several addresses. It
// opens two Services for that, at port and the next.
func (n *node) orders(port uint16, backend netip.Addr) [][]netip.AddrPort {
	services := n.openServices(port, 2, backend)
	direct := netip.AddrPortFrom(backend, 7080)
	return [][]netip.AddrPort{services, {services[0], direct}, {direct, services[0]}, {services[0], direct, services[1]}}
}

// wantOwnRepliesIn is wantOwnReplies for each order, with new sockets.
func (n *node) wantOwnRepliesIn(t *testing.T, ns namespace, orders [][]netip.AddrPort) {
	t.Helper()
	for _, to := range orders {
		for _, network := range []string{n.udp(), "udp"} {
			n.wantOwnReplies(t, ns.unconnected(t, network), to)
		}
	}
}

func (s udpClient) with(t *testing.T, option, value int) udpClient {
	raw, err := s.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option, value)) }))
	return s
}

// wantNoSender sends to addresses that share a backend's port. Each datagram must arrive, and no
// reply may come from any address.
func (s udpClient) wantNoSender(t *testing.T, to []netip.AddrPort) {
	t.Helper()
	buf := make([]byte, 256)
	for range 3 {
		missing := map[string]bool{}
		for _, at := range to {
			s.send(t, at)
			missing[at.String()] = true
		}

		for range to {
			must(t, s.SetReadDeadline(time.Now().Add(packetTimeout)))
			size, from, err := s.ReadFromUDPAddrPort(buf)
			if err != nil {
				t.Fatalf("the datagrams to %v have not arrived: %v", missing, err)
			}
			request := strings.Fields(string(buf[:size]))[2]
			if from.Port() != 0 || !from.Addr().IsUnspecified() {
				t.Errorf("of %v, the reply to a request for %s is from %s", to, request, from)
			}
			delete(missing, request)
		}
	}
}

// eachStandInMode runs a test with IPv4, and in the release tier in every mode.
func eachStandInMode(t *testing.T, test func(t *testing.T, opts options)) {
	chained6 := allIPv6
	chained6.chained = true
	all := map[string]options{
		"IPv4": {}, "IPv6": allIPv6, "clsact": {clsact: true}, "chained": {chained: true}, "chained IPv6": chained6,
	}
	for name, opts := range variants(t, all, "IPv4") {
		t.Run(name, func(t *testing.T) { test(t, opts) })
	}
}

func TestPodReachesItselfUnderSeveralAddresses(t *testing.T) {
	eachStandInMode(t, func(t *testing.T, opts options) {
		n := newMesh(t, opts, 1).nodes[0]
		self := n.addAnyPod(300).withNamespace(t)
		n.join()
		self.serveDatagrams(t)

		n.wantOwnRepliesIn(t, self.ns, n.orders(100, self.addr()))
	})
}

func TestHostSocketsGetTheirRepliesOnEveryInterface(t *testing.T) {
	eachStandInMode(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1, 2)
		n := m.nodes[0]
		sibling := m.nodes[1]
		peer := m.nodes[2]
		vpnEnd, vpnFar := opts.subnetEnds(1)
		gateway, containerIP := opts.subnetEnds(2)
		backends := map[string]*pod{
			"the host itself":    n.asPod(n.ns, n.row.Address),
			"another node":       n.asPod(sibling.ns, sibling.row.Address),
			"a peer's node":      n.asPod(peer.ns, peer.row.Address),
			"another node's pod": sibling.addAnyPod(301),
			"behind a VPN":       n.asPod(n.vpnClient(t, vpnEnd, vpnFar).ns, vpnFar),
			"behind a bridge":    n.asPod(n.bridgedMachine(t, "docker0", gateway, containerIP).ns, containerIP),
		}
		if opts.chained {
			m.routeAsPlugin(n, sibling)
		}

		orders := map[string][][]netip.AddrPort{}
		for name, backend := range backends {
			orders[name] = n.orders(100+10*uint16(len(orders)), backend.serveDatagrams(t).addr())
		}
		n.join()

		check := func(when string) {
			n.serveLinks(t)
			for name := range backends {
				t.Run(when+"/"+name, func(t *testing.T) { n.wantOwnRepliesIn(t, n.ns, orders[name]) })
			}
		}
		check("at first")

		for _, to := range orders["another node"] {
			n.wantOwnReplies(t, n.ns.unconnected(t, n.udp()).with(t, unix.SO_MARK, 1), to)
			n.wantOwnReplies(t, n.ns.unconnected(t, n.udp()).with(t, unix.SO_BINDTOIFINDEX, n.linkIndex("eth0")), to)
		}

		// The policy allows only the backends' real port, and the replies only as such.
		n.asPod(n.ns, n.row.Address).enforce(policy.Egress, policy.Rule{
			Peers: []policy.Peer{{Any: true}}, Ports: []policy.Port{{Protocol: policy.UDP, First: 7080, Last: 7080}},
		})
		check("with an egress policy")
		n.asPod(n.ns, n.row.Address).enforce(policy.Ingress)
		check("with an ingress policy")

		if !opts.chained && testenv.Includes(t, testenv.TierRelease) {
			n.config.L3Interfaces = "vpn0"
			n.restart()
			n.openOutside(netip.AddrPortFrom(vpnEnd, nodePort), false, backends["another node's pod"])
			check("with node ports on the VPN")
		}
	})
}

// IPsec would encrypt a datagram before a program has replaced its stand-in.
func TestHostWithIPsecSendsNoStandInPastThePrograms(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newOutsideMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	gateway, outsideIP := options{}.subnetEnds(2)
	outside := n.asPod(n.bridgedMachine(t, "br0", gateway, outsideIP).ns, outsideIP).serveDatagrams(t)
	local := n.addAnyPod(300).serveDatagrams(t)
	remote := m.nodes[1].addAnyPod(301).serveDatagrams(t)
	n.serveLinks(t)
	n.join()

	shared := n.orders(100, outside.addr())[0]
	older := n.ns.unconnected(t, n.udp())
	older.flows(t, shared...)

	// The template is optional, so that the test needs no ESP in the kernel.
	n.ns.do(t, func() {
		must(t, netlink.XfrmPolicyAdd(&netlink.XfrmPolicy{
			Dir: netlink.XFRM_DIR_OUT, Src: netlink.NewIPNet(gateway.AsSlice()), Dst: netlink.NewIPNet(outsideIP.AsSlice()),
			Tmpls: []netlink.XfrmPolicyTmpl{{
				Src: gateway.AsSlice(), Dst: outsideIP.AsSlice(),
				Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT, Optional: 1,
			}},
		}))
	})
	n.serveLinks(t)

	older.wantNoSender(t, shared)
	n.ns.unconnected(t, n.udp()).wantNoSender(t, shared)
	n.wantOwnRepliesIn(t, n.ns, n.orders(110, local.addr()))
	n.wantOwnRepliesIn(t, n.ns, n.orders(120, remote.addr()))
}

// With the plugin's traffic encrypted, the replies arrive on no interface of the plugin's.
func TestHostSocketsGetTheirRepliesThroughInterception(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	m := newEncryptedMeshWith(t, options{chained: true, outside: true}, 1, 1)
	n := m.nodes[0]
	sibling := m.nodes[1]
	sibling.addChainedPod(299) // Its address is a tunnel address in this mesh.
	backend := sibling.addChainedPod(300).serveDatagrams(t)

	m.learnRanges()
	m.routeAsPlugin(n, sibling)
	for from, to := range map[*node]*node{n: sibling, sibling: n} {
		must(t, from.routes.Delete(t.Context(), from.tunnelTo(to)))
		from.intercept(t, to)
	}

	orders := n.orders(100, backend.addr())
	n.join()
	n.wantOwnRepliesIn(t, n.ns, orders)

	n.openOutside(n.nodePort(), false, backend)
	n.wantOwnRepliesIn(t, n.ns, orders)
}

// redirectInto delivers all of a pod's packets as Cilium does, past the other pod's host-side hook.
func (p *pod) redirectInto(t *testing.T, other *pod) {
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.SchedCLS, License: "MIT", Instructions: asm.Instructions{
			asm.Mov.Imm(asm.R1, int32(other.row.IfIndex)), asm.Mov.Imm(asm.R2, 0), asm.FnRedirectPeer.Call(), asm.Return(),
		},
	})
	must(t, err)
	defer program.Close()

	p.node.ns.do(t, func() {
		veth, err := netlink.LinkByIndex(p.row.IfIndex)
		must(t, err)
		must(t, neighbours.Cilium(veth, program.FD()))
		must(t, p.node.dp.Endpoints().Update(t.Context(), p.row))
	})
}

func TestRepliesBesideCilium(t *testing.T) {
	all := map[string]options{"IPv4": {}, "IPv6": allIPv6, "clsact": {clsact: true}}
	for name, opts := range variants(t, all, "IPv4") {
		t.Run(name, func(t *testing.T) {
			opts.chained = true
			m := newOutsideMesh(t, opts, 1, 2)
			n := m.nodes[0]
			n.config.BesideCilium = true
			n.restart()
			client := n.addAnyPod(300).withNamespace(t).serveDatagrams(t)
			local := n.addAnyPod(301).serveDatagrams(t)
			remote := m.nodes[1].addAnyPod(301).serveDatagrams(t)
			n.useTunnelMTU(t, client, local, remote)
			n.join()

			n.wantOwnRepliesIn(t, n.ns, n.orders(100, local.addr()))
			local.redirectInto(t, client)
			n.wantOwnRepliesIn(t, client.ns, n.orders(110, client.addr()))
			n.wantOwnRepliesIn(t, client.ns, n.orders(120, remote.addr()))
			n.wantPortToBeShared(t, client.ns, 130, remote)

			if n.dp.Attach() == datapath.AttachClsact {
				for _, to := range n.orders(140, local.addr()) {
					client.ns.unconnected(t, n.udp()).wantNoSender(t, to)
				}
				return
			}
			n.wantOwnRepliesIn(t, client.ns, n.orders(140, local.addr()))
			n.wantPortToBeShared(t, client.ns, 150, local)

			n.ns.do(t, func() { must(t, n.dp.Endpoints().Delete(t.Context(), client.row)) })
			testenv.Eventually(t, "the pod has no program", func() (gone bool) {
				client.ns.do(t, func() {
					attached, err := link.QueryPrograms(link.QueryOptions{Target: n.linkIndexHere("eth0"), Attach: ebpf.AttachTCXIngress})
					gone = err == nil && len(attached.Programs) == 0
				})
				return gone
			})
		})
	}
}

// Cilium translates its own Services after our hook, and knows their replies by the backend's address.
func TestCiliumsServiceSharesABackend(t *testing.T) {
	n := newOutsideMesh(t, options{chained: true}, 1).nodes[0]
	n.config.BesideCilium = true
	n.restart()
	client := n.addAnyPod(300).withNamespace(t)
	backend := n.addAnyPod(301).serveDatagrams(t)
	ours := n.openService(100, nil, backend.addr())
	ciliums := n.shop()
	clients := []namespace{n.ns}
	if n.dp.Attach() == datapath.AttachTCX {
		clients = append(clients, client.ns)
	}

	// This is half of Cilium's socket load balancer, so its replies keep the backend's address.
	translator, err := link.AttachCgroup(link.CgroupOptions{
		Path: n.cgroups, Attach: ebpf.AttachCGroupUDP4Sendmsg,
		Program: foreignBalancer(t, ebpf.AttachCGroupUDP4Sendmsg, backend.addr()),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer translator.Close()
	n.join()

	for _, ns := range clients {
		s := ns.unconnected(t, "udp4")
		s.flows(t, ours)

		s.send(t, ciliums)
		must(t, s.SetReadDeadline(time.Now().Add(packetTimeout)))
		_, from, err := s.ReadFromUDPAddrPort(make([]byte, 256))
		if want := netip.AddrPortFrom(backend.addr(), 7080); from != want {
			t.Errorf("Cilium sees its Service's reply come from %s, want %s: %v", from, want, err)
		}
	}
}

func TestRepliesDuringAHandover(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		opts.numbered = true
		opts.handover = true
		m := newOutsideMesh(t, opts, 1, 2)
		east := m.nodes[0]
		west := m.nodes[1]
		client := east.startPod(opts.inSubnet(101), 300).publish()
		server := west.startPod(opts.inSubnet(102), 300).publish()
		network := "udp4"
		vip := shop.Addr()
		if opts.underlay6 {
			network, vip = "udp6", shop6.Addr()
		}
		server.serveDatagramsOn(server.ns.boundTo(t, network, 7080).UDPConn)

		var services []netip.AddrPort
		for port := range uint16(2) {
			f := shopFrontend(l4.UDP, lb.AffinityNone)
			f.Address = vip
			f.Port = 100 + port
			f.ServicePort.Port = fmt.Sprint(port)
			must(t, east.dp.Frontends().Update(t.Context(), f))
			must(t, east.dp.Targets().Update(t.Context(), lb.Target{
				Port: f.ServicePort, Address: server.addr(), Number: 7080, Cluster: west.row.Cluster, ClusterID: 2,
			}))
			services = append(services, netip.AddrPortFrom(vip, f.Port))
		}
		direct := netip.AddrPortFrom(server.addr(), 7080)
		east.join()

		for stages := range 9 {
			for i, stage := range []int{stages / 3, stages % 3} {
				must(t, m.nodes[i].dp.Tunnels().SetHandover(stage >= 1, stage == 2))
			}
			for _, ns := range []namespace{client.ns, east.ns} {
				ns.unconnected(t, network).flows(t, services[0], direct, services[1])
				ns.unconnected(t, network).flows(t, direct, services[0], services[1])
			}
		}
	})
}

// The datapath does not know this namespace, as with a container that is no pod.
func TestSocketsWithoutStandInsGetNoWrongSender(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		n := newMesh(t, opts, 1).nodes[0]
		client := n.addPod(300)
		a := n.addPod(301).serveDatagrams(t)
		b := n.addPod(302).serveDatagrams(t)
		n.join()

		// Each address gets a backend of its own while there is one.
		services := n.openServices(100, 2, a.addr(), b.addr())
		for range 4 {
			client.ns.unconnected(t, n.udp()).flows(t, services...)
			client.ns.unconnected(t, n.udp()).flows(t, netip.AddrPortFrom(a.addr(), 7080), services[0])
		}

		for _, to := range n.orders(200, a.addr()) {
			s := client.ns.unconnected(t, n.udp())
			s.wantNoSender(t, to)
			must(t, n.dp.EvictTranslations())
			s.wantNoSender(t, to)
		}
	})
}
