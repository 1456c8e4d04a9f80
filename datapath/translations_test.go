package datapath_test

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

func (n *node) entries(t *testing.T, pin string) (count int) {
	var key, value []byte
	all := n.pinned(t, pin).Iterate()
	for all.Next(&key, &value) {
		count++
	}
	must(t, all.Err())
	return count
}

func (p *pod) listenUDP(t *testing.T, port uint16) (conn *net.UDPConn) {
	p.ns.do(t, func() {
		var err error
		conn, err = net.ListenUDP(p.node.udp(), &net.UDPAddr{Port: int(port)})
		must(t, err)
	})
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestSocketsOutliveTheirCachedTranslations(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		n := newMesh(t, opts, 1).nodes[0]
		client := n.addPod(300)
		server := n.addPod(301).serve()
		n.join()
		n.openShop(lb.AffinityNone, server)
		tcp, err := client.ns.dial(t, "tcp", n.shop())
		must(t, err)
		defer tcp.Close()
		udp, err := client.ns.dial(t, "udp", n.shop())
		must(t, err)
		defer udp.Close()

		// One socket sends to more backends than it can remember, and the latest reply.
		unconnected := client.listenUDP(t, 40000)
		target := n.shopTarget(server, l4.UDP)
		var backends []*net.UDPConn
		for port := range uint16(130) {
			must(t, n.dp.Targets().Delete(t.Context(), target))
			target.Number = 8000 + port
			must(t, n.dp.Targets().Update(t.Context(), target))
			backends = append(backends, server.listenUDP(t, target.Number))
			_, err := unconnected.WriteToUDPAddrPort([]byte("?"), n.shop())
			must(t, err)
		}
		must(t, n.dp.EvictTranslations())
		wantSender := func(conn *net.UDPConn, want netip.AddrPort) {
			t.Helper()
			must(t, conn.SetReadDeadline(time.Now().Add(packetTimeout)))
			if _, from, err := conn.ReadFromUDPAddrPort(make([]byte, 64)); from != want {
				t.Fatalf("a reply is from %s, want %s: %v", from, want, err)
			}
		}
		replyTo := netip.AddrPortFrom(client.addr(), 40000)
		for _, backend := range backends[len(backends)-96:] {
			backend.WriteToUDPAddrPort([]byte("!"), replyTo)
			wantSender(unconnected, n.shop())
		}
		server.listenUDP(t, 9000).WriteToUDPAddrPort([]byte("!"), replyTo)
		wantSender(unconnected, netip.AddrPortFrom(server.addr(), 9000))

		n.allFlowEvents(t)
		if a, b := peerName(t, tcp.(*net.TCPConn)), peerName(t, udp.(*net.UDPConn)); a != n.shop() || b != n.shop() {
			t.Errorf("getpeername says %s for TCP and %s for UDP, want %s", a, b, n.shop())
		}
		tcp.Write([]byte("?"))
		udp.Write([]byte("?"))
		wantSender(udp.(*net.UDPConn), n.shop())
		attributed := map[uint8]bool{}
		for _, e := range n.allFlowEvents(t) {
			attributed[e.Protocol] = attributed[e.Protocol] || e.Service == n.shop()
		}
		if !attributed[unix.IPPROTO_TCP] || !attributed[unix.IPPROTO_UDP] {
			t.Errorf("flows that name the Service, by protocol: %v", attributed)
		}

		// Some sockets rely on the cache alone, so only open ones occupy it.
		unconnected.WriteToUDPAddrPort([]byte("?"), n.shop())
		open := []net.Conn{unconnected}
		for _, network := range []string{"tcp", "udp"} {
			conn, err := client.ns.dial(t, network, n.shop())
			must(t, err)
			open = append(open, conn)
		}
		for i, conn := range open {
			conn.Close()
			if got, want := n.entries(t, "translations"), len(open)-1-i; got != want {
				t.Errorf("%d translations for %d sockets", got, want)
			}
		}
	})
}

func TestOnePodCannotFillUDPPeers(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	const share, excess = 16384, 10
	n, greedy, local, remote := newShop(t)
	n.openShop(lb.AffinityNone, local)
	greedy.row.NetNS = greedy.ns.path()
	for round := range uint64(2) { // Closed sockets return their part.
		t.Run("", func(t *testing.T) {
			var last connectedUDP
			for range share + excess {
				last = greedy.ns.connectUDP(t, "pod", unix.AF_INET, n.shop())
			}
			last.ask(t)
			local.ns.connectUDP(t, "neighbor", unix.AF_INET, n.shop())
			u := n.usage(t, "udp-sockets", remote.row, greedy.row)
			if u.Used != share+1 || u.Lost != (round+1)*excess || u.Heaviest != greedy.addr() || u.HeaviestUsed != share {
				t.Errorf("with %d sockets of %s and one of a neighbor: %+v", share+excess, greedy.addr(), u)
			}
		})
	}
}
