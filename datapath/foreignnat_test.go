package datapath_test

import (
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// command runs a program in the namespace.
func (n namespace) command(t testing.TB, name string, args ...string) {
	t.Helper()
	n.do(t, func() {
		if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
			t.Errorf("%s %q: %v: %s", name, args, err, out)
		}
	})
}

// mapHostPort translates the node's port 80 to a pod and keeps the source, as portmap does.
func (p *pod) mapHostPort() netip.AddrPort {
	n := p.node
	family := "ip"
	if p.addr().Is6() {
		family = "ip6"
	}

	n.ns.do(n.mesh.t, func() { sysctl(n.mesh.t, "net/ipv6/conf/all/forwarding", "1") })
	n.ns.command(n.mesh.t, "nft", fmt.Sprintf(`table %s hostports { chain in {
		type nat hook prerouting priority dstnat; meta l4proto { tcp, udp } th dport 80 dnat to %s; }; }`,
		family, netip.AddrPortFrom(p.addr(), 7080)))

	n.masqueradePeers()
	must(n.mesh.t, n.dp.Scopes().SetOpenPorts(exportSet(exportPort(80)...), true))
	return netip.AddrPortFrom(n.row.Address, 80)
}

func TestPeersReachWhatNetfilterTranslates(t *testing.T) {
	testenv.Tools(t, "ip", "nft")
	t.Parallel()
	eachVariant(t, func(t *testing.T, opts options) {
		opts.chained = true
		opts.outside = true
		m := newMesh(t, opts, 1, 2)
		east := m.nodes[0]
		west := m.nodes[1]
		server := east.addChainedPod(300).serveIdentify()
		client := west.addChainedPod(300)
		hostPort := server.mapHostPort()
		direct := netip.AddrPortFrom(server.addr(), 7080)

		reaches := func(when string, from namespace, own netip.Addr) {
			t.Helper()
			sources := map[netip.AddrPort]netip.Addr{hostPort: own, direct: own}
			if own.Is4() {
				sources[hostPort] = west.row.Address // as before the clusters were connected
			}
			for to, source := range sources {
				for _, network := range outsideVariants {
					seen, conn := externalHost{ns: from}.ask(t, network, to)
					if seen.from.Addr() != source {
						t.Errorf("%s: the client of %s %s is %s, want %s", when, network, to, seen.from, source)
					}
					if network == "tcp" {
						exchange(t, conn, 1<<20)
					}
					conn.Close()
				}
			}
		}
		reaches("from a node", west.ns, west.row.Address)
		reaches("from a pod", client.ns, client.addr())

		// The server sees one flow, whose replies must follow the latest request.
		for _, from := range []namespace{west.ns, client.ns} {
			from.alternate(t, hostPort, direct, hostPort, direct)
		}

		// A packet that is forged on the underlay must not divert a tunneled connection.
		seen, conn := externalHost{ns: west.ns}.ask(t, "tcp", direct)
		defer conn.Close()
		forged := packet{
			srcMAC: server.row.HostMAC, dstMAC: server.row.MAC, src: seen.from.Addr(), dst: server.addr(),
		}
		reply := packet{srcMAC: server.row.MAC, dstMAC: server.row.HostMAC, src: server.addr(), dst: seen.from.Addr()}
		veth := uint32(server.row.IfIndex)
		east.run(east.dp.DeliveryProgram(), forged.ack(seen.from.Port(), direct.Port()),
			skBuff{Ifindex: veth, IngressIfindex: uint32(east.linkIndex("eth0"))})
		verdict, _ := east.run(east.dp.ChainedProgram(), reply.ack(direct.Port(), seen.from.Port()), skBuff{Ifindex: veth})
		if verdict != verdictRedirect {
			t.Errorf("after a forged packet, the reply has verdict %d and is not tunneled", int32(verdict))
		}

		// Nor one that is addressed to the pod, for a flow that the pod has yet to start.
		reply.srcPort = 7090
		reply.dstPort = west.sendOverUnderlay(t, server, reply.srcPort)
		if verdict, _ := east.run(east.dp.ChainedProgram(), reply.bytes(), skBuff{Ifindex: veth}); verdict != verdictRedirect {
			t.Errorf("after a forged datagram, the pod's has verdict %d and is not tunneled", int32(verdict))
		}

		// A pod that is not masqueraded calls a load balancer's IP, on a network that routes pod IPs.
		if balancer := outsider(server.addr()); balancer.Is4() {
			west.ns.command(t, "ip", "route", "add", balancer.String(), "via", east.row.Address.String())
			east.ns.command(t, "ip", "route", "add", "default", "via", west.row.Address.String())
			east.ns.do(t, func() { sysctl(t, "net/ipv4/conf/eth0/rp_filter", "2") })

			// The reply needs the uplink, whichever interface has the node's IP.
			for _, underlay := range []string{"lo", "eth0"} {
				east.guard(underlay)
				seen, conn := externalHost{ns: client.ns}.ask(t, "tcp", netip.AddrPortFrom(balancer, 80))
				exchange(t, conn, 1<<20)
				conn.Close()
				if seen.from.Addr() != client.addr() {
					t.Errorf("on %s, the client of the load balancer's IP is %s, want %s", underlay, seen.from, client.addr())
				}
			}
		}

		server.row.NetNS = server.ns.path()
		east.isolate(server.row, everywhere, policy.Pod, client)
		east.dropsSYN(t, "a pod that the policy denies", west.addChainedPod(301).ns, hostPort, datapath.DropPolicy)
		if client.addr().Is4() { // A masqueraded client is an external one.
			east.isolate(server.row, everywhere, policy.World, client)
		}
		_, allowed := externalHost{ns: client.ns}.ask(t, "tcp", hostPort)
		allowed.Close()
	})
}

// alternate sends datagrams from one socket, and expects each reply from its request's address.
func (n namespace) alternate(t *testing.T, servers ...netip.AddrPort) {
	t.Helper()
	n.do(t, func() {
		conn, err := net.ListenUDP("udp", nil)
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))

		for _, to := range servers {
			_, err := conn.WriteToUDPAddrPort([]byte("?"), to)
			must(t, err)
			_, from, err := conn.ReadFromUDPAddrPort(make([]byte, 256))
			if err != nil || from.Addr().Unmap() != to.Addr() || from.Port() != to.Port() {
				t.Errorf("the reply from %s comes from %s: %v", to, from, err)
			}
		}
	})
}

// ack returns the frame as a TCP ACK between two ports.
func (p packet) ack(from, to uint16) []byte {
	p.protocol = 6
	p.srcPort = from
	p.dstPort = to
	p.payload = []byte{0, 0, 0, 1, 5 << 4, 0x10, 1, 0, 0, 0, 0, 0}
	return p.bytes()
}

// sendOverUnderlay delivers a datagram to another node's pod without the tunnel, and returns
// its source port.
func (n *node) sendOverUnderlay(t *testing.T, to *pod, port uint16) (source uint16) {
	t.Helper()
	n.ns.command(t, "ip", "route", "add", to.addr().String(), "via", to.node.row.Address.String())
	defer n.ns.command(t, "ip", "route", "del", to.addr().String())
	sender, err := n.ns.dial(t, "udp", netip.AddrPortFrom(to.addr(), port))
	if err != nil {
		t.Fatal(err)
	}
	defer sender.Close()

	to.ns.do(t, func() {
		receiver, err := net.ListenUDP("udp", &net.UDPAddr{Port: int(port)})
		if err != nil {
			t.Error(err)
			return
		}
		defer receiver.Close()
		must(t, receiver.SetDeadline(time.Now().Add(packetTimeout)))

		_, err = sender.Write([]byte("?"))
		must(t, err)
		_, from, err := receiver.ReadFromUDPAddrPort(make([]byte, 1))
		must(t, err)
		source = from.Port()
	})
	return source
}
