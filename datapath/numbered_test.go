package datapath_test

import (
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// Two clusters have their pods in the nodes' subnet, and a third has pod CIDRs.
func TestNumberedNodes(t *testing.T) {
	t.Parallel()
	eachNumbered(t, func(t *testing.T, m *mesh) {
		east := m.nodes[0]
		west := m.nodes[1]
		ordinary := m.nodes[2]
		pods := []*pod{
			east.startPod(m.options.inSubnet(7), 300).publish(), west.startPod(m.options.inSubnet(7), 300).publish(),
			ordinary.startPod(ordinary.inRange(7), 300).publish(),
		}
		for _, p := range pods {
			p.echo()
			p.node.computeChecksums()
			p.node.ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(p.node.row.Address, 7000)) })
			must(t, p.node.dp.Scopes().SetOpenPorts(exportSet(exportPort(7000)...), true))
		}
		for _, from := range pods {
			echo := from.node.openEcho()
			for _, to := range pods {
				if from == to {
					continue
				}
				at := from.node.at(to, 7000)
				way := from.node.numberedTunnelTo(to.node)
				from.ns.reach(t, at)
				from.node.ns.reach(t, at)
				from.ns.reach(t, netip.AddrPortFrom(way.AddressAliases()[0].Local.Addr(), 7000))
				exchange(t, dialUDPWith(t, from, at, withHeaderOptions(at.Addr())), 1000)
				closed := dialUDPWith(t, from, netip.AddrPortFrom(at.Addr(), 9), withoutChecksum)
				_, err := closed.Write([]byte("anybody?"))
				must(t, err)
				if _, err := closed.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNREFUSED) {
					t.Errorf("at a closed port of %s: %v", at, err)
				}
				must(t, echo.Send(to.node.row.Address, 1))
				expectAnswer(t, echo, to.node, 1)
				must(t, echo.SendPods(way.PodSides()[0], 2, 0))
				expectAnswer(t, echo, to.node, 2)
			}
		}
		if drops := unwantedDrops(m.nodes...); len(drops) > 0 {
			t.Errorf("dropped: %v", drops)
		}
		for _, machine := range []netip.Addr{west.row.Address, ordinary.row.Address, m.options.inSubnet(99)} {
			out := packet{srcMAC: pods[0].row.MAC, dstMAC: pods[0].row.HostMAC, src: pods[0].addr(), dst: machine}
			if verdict, _ := east.run(east.dp.ChainedProgram(), out.bytes(),
				skBuff{Ifindex: uint32(pods[0].row.IfIndex)}); verdict != verdictPass {
				t.Errorf("the mesh takes a packet to %s, a machine in the subnet", machine)
			}
		}

		east.upgrade()
		must(t, east.dp.Tunnels().Prune(t.Context(), values([]identity.Tunnel{east.numberedTunnelTo(west)}), all))
		pods[0].ns.reach(t, east.at(pods[1], 7000))
	}, 1, 2, ordinaryCluster)
}

func TestClientAddressMoves(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachNumbered(t, func(t *testing.T, m *mesh) {
		first := m.nodes[0]
		second := m.nodes[1]
		receiver := m.nodes[2]
		address := m.options.inSubnet(7)
		agent := receiver.openMoves()
		server := receiver.startPod(m.options.inSubnet(8), 300).publish()
		server.echo()
		at := first.at(server, 7000)
		friend := first.startPod(address, 300)
		receiver.isolate(server.row, datapath.PolicyScope{}, policy.Pod, friend)
		friend.ns.reach(t, at) // before its entry has arrived

		friend.publish().stop()
		friend = second.startPod(address, 300)
		receiver.dropsSYN(t, "another node's address while the agent runs", friend.ns, at, datapath.DropForeignIdentity)
		must(t, agent.Lease(first.row.ClusterID, 0))
		friend.ns.reach(t, at)

		for _, n := range []*node{first, second} {
			from := &net.UDPAddr{IP: address.AsSlice(), Port: 5000}
			ask := func(p *pod) (conn *net.UDPConn) {
				p.ns.do(t, func() {
					var err error
					conn, err = net.DialUDP("udp", from, net.UDPAddrFromAddrPort(at))
					must(t, err)
				})
				t.Cleanup(func() { conn.Close() })
				must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
				return conn
			}
			exchange(t, ask(friend), 100)
			friend.stop()
			foe := n.startPod(address, 301)
			receiver.dropsSYN(t, "the next owner", foe.ns, at, datapath.DropPolicy)
			before := receiver.drops(datapath.DropPolicy)
			_, err := ask(foe).Write([]byte("the same ports"))
			must(t, err)
			testenv.Eventually(t, "the next owner cannot continue a flow", func() bool {
				return receiver.drops(datapath.DropPolicy) > before
			})
			foe.stop()
			friend = second.startPod(address, 300)
			friend.ns.reach(t, at)
		}

		// The agent is back, and its table has another owner.
		row := friend.rowAt(receiver)
		row.NodeAddress = first.row.Address
		for _, c := range []struct {
			grace  time.Duration
			vacant bool
			want   *node
		}{{time.Hour, true, second}, {0, false, second}, {0, true, first}} {
			vacate := func(netip.Addr) bool { return c.vacant }
			must(t, agent.Settle(c.grace, all, vacate, func(identity.ClusterID, netip.Prefix) (identity.Address, bool) {
				return row, true
			}))
			if entry, _, err := receiver.dp.LookupAddress(row.Prefix); entry.Tunnel != c.want.row.Address {
				t.Errorf("with a grace period of %v the entry is %+v, %v; want one of %s",
					c.grace, entry, err, c.want.row.Name)
			}
		}

		outside := first.startPod(outsider(address), 300)
		receiver.dropsSYN(t, "an address outside of the cluster's ranges", outside.ns, at, datapath.DropForeignIdentity)
		spoofer := first.startPod(m.options.inSubnet(9), 300)
		spoofer.row.Identity = server.row.Identity
		first.ns.do(t, func() { must(t, first.dp.Endpoints().Update(t.Context(), spoofer.row)) })
		receiver.dropsSYN(t, "another cluster's identity", spoofer.ns, at, datapath.DropForeignIdentity)
	}, 1, 1, 2)
}

// The client's agent is down throughout.
func TestServerAddressMoves(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachNumbered(t, func(t *testing.T, m *mesh) {
		first := m.nodes[0]
		second := m.nodes[1]
		sender := m.nodes[2]
		address := m.options.inSubnet(7)
		client := sender.startPod(m.options.inSubnet(8), 300).publish()
		server := first.startPod(address, 300).publish().serve()
		at := sender.at(server, 7080)
		service := netip.AddrPortFrom(serviceAddress(address), shop.Port())
		frontend := shopFrontend(l4.TCP, lb.AffinityNone)
		target := sender.shopTarget(server, l4.TCP)
		frontend.Address, target.Address = service.Addr(), at.Addr()
		must(t, sender.dp.Frontends().Update(t.Context(), frontend))
		must(t, sender.dp.Targets().Update(t.Context(), target))
		sender.join()
		answers := func(what string, to netip.AddrPort) {
			t.Helper()
			if got := client.ns.ask(t, to); got != address.String() {
				t.Errorf("%s: %s answers %q", what, to, got)
			}
		}
		announce := func(p *pod, id identity.Number) {
			must(t, p.node.openMoves().Announce(sender.row.PodSide(), address, id))
			testenv.Eventually(t, "the announcement arrives", func() bool {
				entry, _, _ := sender.dp.LookupAddress(p.rowAt(sender).Prefix)
				return entry.Identity == id && (id == identity.Unknown || entry.Tunnel == p.node.row.Address)
			})
		}
		answers("at first", service)

		server.row.Identity++
		first.ns.do(t, func() { must(t, first.dp.Endpoints().Update(t.Context(), server.row)) })
		answers("with new labels", service)
		answers("once the sender has seen the new labels", service)

		server.stop()
		other := first.startPod(address, 400).serve()
		first.dropsSYN(t, "another pod on the same node", client.ns, at, datapath.DropMoved)
		announce(other, other.row.Identity)
		answers("by its own address", at)
		if _, err := client.ns.dial(t, "tcp", service); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("the Service leads to a pod that is not its backend: %v", err)
		}

		other.stop()
		announce(other, identity.Unknown)
		server = second.startPod(address, 300).serve()
		announce(server, server.row.Identity)
		answers("a backend on another node", service)
	}, 1, 1, 2)
}

// A server keeps sending to a client whose address has passed to another pod.
func TestRepliesStayWithTheClient(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{numbered: true}, 1, 2)
	east := m.nodes[0]
	west := m.nodes[1]
	friend := east.startPod(m.options.inSubnet(7), 300).publish()
	server := west.startPod(m.options.inSubnet(8), 300).publish()
	west.isolate(server.row, datapath.PolicyScope{}, policy.Pod, friend)
	serving := server.inbox(7000)
	in := friend.inbox(5000)
	_, err := in.conn.WriteToUDPAddrPort([]byte("subscribe"), east.at(server, 7000))
	must(t, err)
	serving.next(t)
	publish := func() {
		_, err := serving.conn.WriteToUDPAddrPort([]byte("secret"), west.at(friend, 5000))
		must(t, err)
	}
	publish()
	in.next(t)
	friend.stop()
	east.startPod(friend.addr(), 301).publish().inbox(5000)
	publish()
	testenv.Eventually(t, "the datagram is dropped", func() bool { return east.drops(datapath.DropMoved) == 1 })
}

// dialAsProxy connects as lb/l7 does, for a client with an identity.
func (n *node) dialAsProxy(who identity.Number, to netip.AddrPort, timeout time.Duration) (conn net.Conn, err error) {
	t := n.mesh.t
	d := net.Dialer{Timeout: timeout, LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(n.row.PodSide(), 0))}
	d.Control = func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) {
			must(t, unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1))
			must(t, unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1))
			must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY,
				int(int32(uint32(identity.ProxyTag|uint32(who))))))
		})
	}
	n.ns.do(t, func() { conn, err = d.Dial("tcp", to.String()) })
	if err == nil {
		t.Cleanup(func() { conn.Close() })
		must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
	}
	return conn, err
}

// No node has a route to another's pod-side address.
func TestProxyOfNumberedNode(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachNumbered(t, func(t *testing.T, m *mesh) {
		here := m.nodes[0]
		sibling := m.nodes[1]
		friend := here.startPod(m.options.inSubnet(7), 300).publish()
		here.join()
		for i, n := range m.nodes {
			server := n.startPod(m.options.inSubnet(byte(8+i)), 400).publish()
			server.echo()
			n.isolate(server.row, datapath.PolicyScope{}, policy.Pod, friend) // as by a NetworkPolicy
			conn, err := here.dialAsProxy(friend.row.Identity, here.at(server, 7000), packetTimeout)
			if err != nil {
				t.Fatalf("to a pod of %s: %v; dropped: %v", n.row.Name, err, unwantedDrops(m.nodes...))
			}
			exchange(t, conn, 1<<20)
			testenv.Eventually(t, "a pod of "+n.row.Name+" denies another client", func() bool {
				if _, err := here.dialAsProxy(friend.row.Identity+1, here.at(server, 7000),
					100*time.Millisecond); err == nil {
					t.Fatalf("another client reaches the pod of %s through the proxy", n.row.Name)
				}
				return n.drops(datapath.DropPolicy) > 0
			})
		}
		machine := netip.AddrPortFrom(sibling.row.Address, 7000)
		sibling.ns.do(t, func() { serveEcho(t, machine) })
		conn, err := here.dialAsProxy(friend.row.Identity, machine, packetTimeout)
		if err != nil || addrPortOf(conn.LocalAddr()).Addr() != here.row.Address {
			t.Errorf("to a backend that is no pod: %v, %v", conn, err)
		}
	}, 1, 1, 2)
}
