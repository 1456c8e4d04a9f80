package relay_test

import (
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/transit"
)

// newSmallPair has one node per cluster. prepare runs before they join.
func newSmallPair(t *testing.T, prepare func(pair) (address string)) pair {
	p := pair{east: newCluster(t, "east", 1, 1, 1, true), west: newCluster(t, "west", 2, 1, 1, false)}
	p.balancer = newBalancer(t, p.east.nodes[0].exposed())
	join(p.west, p.east, prepare(p))
	return p
}

func (n *node) link(peer, transport string, control bool) transit.LinkStatus {
	for _, l := range n.client.Status().Peer(peer).Links {
		if l.Transport == transport && l.Control == control && l.Up {
			return l
		}
	}
	return transit.LinkStatus{}
}

func TestLossyUDPMovesAllNodesToTCP(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	testenv.Eventually(t, "UDP is preferred", func() bool {
		return p.west.nodes[2].client.Status().Peer("east").Reason == transit.ReasonPreferred
	})
	p.balancer.change(func() { p.balancer.udpLoss = 0.2 })
	from := p.west.nodes[2]
	to := p.east.nodes[2]
	for _, ends := range [][2]*cluster{{p.west, p.east}, {p.east, p.west}} {
		for _, n := range ends[0].nodes {
			testenv.Eventually(t, fmt.Sprint(n.name(), " uses TCP and says why"), func() bool {
				for range 5 {
					// Nothing reads these. In slot 0 they would fill the socket's buffer.
					from.send(0, to, 1, datagram(200))
				}
				status := n.client.Status().Peer(ends[1].name)
				return status.Transport == transit.TCP && status.UDPLoss >= 0.1 &&
					strings.Contains(status.Error, "at a rate that TCP carried")
			})
		}
	}
	if lost := 50 - arrivals(t, from, to, 50); lost > 0 {
		t.Errorf("%d of 50 datagrams were lost", lost)
	}
}

// arrivals sends numbered datagrams, and returns how many arrive. They must be
// in order.
func arrivals(t *testing.T, from, to *node, count int) (arrived int) {
	t.Helper()
	prefix := datagram(100)
	for i := range count {
		from.send(0, to, 0, binary.BigEndian.AppendUint16(slices.Clone(prefix), uint16(i)))
	}
	must(t, to.wireGuard[0].SetReadDeadline(time.Now().Add(5*time.Second)))
	for buf, last := make([]byte, 2000), -1; last < count-1; {
		n, err := to.wireGuard[0].Read(buf)
		if err != nil {
			break
		}
		if n == len(prefix)+2 && slices.Equal(buf[:len(prefix)], prefix) {
			i := int(binary.BigEndian.Uint16(buf[len(prefix):]))
			if i <= last {
				t.Errorf("datagram %d arrived after %d", i, last)
			}
			arrived++
			last = i
		}
	}
	return arrived
}

func TestTCPLinkOutlivesItsConnections(t *testing.T) {
	t.Parallel()
	p := newSmallPair(t, func(p pair) string {
		p.balancer.change(func() { p.balancer.blockUDP = true })
		return p.balancer.address.String()
	})
	west := p.west.nodes[0]
	east := p.east.nodes[0]
	complete := func() bool {
		return west.link("east", transit.TCP, false).Connections == 4 &&
			east.link("west", transit.TCP, false).Connections == 4 && west.link("east", transit.TCP, true).Up
	}
	testenv.Eventually(t, "the link has four connections", complete)
	if got := arrivals(t, west, east, 100); got != 100 {
		t.Errorf("%d of 100 datagrams arrived", got)
	}
	// Of the five open connections, one is the control link's. Three can go.
	var conns []net.Conn
	p.balancer.change(func() {
		conns = slices.DeleteFunc(slices.Clone(p.balancer.conns), func(c net.Conn) bool {
			return c.LocalAddr().Network() != "tcp" || c.SetWriteDeadline(time.Time{}) != nil
		})
		p.balancer.refuseTCP = true
	})
	for _, conn := range conns[:3] {
		conn.Close()
	}
	passes := exchanges(west, east)
	testenv.Eventually(t, "the remaining connections carry the traffic", func() bool {
		left := west.link("east", transit.TCP, false).Connections
		return 0 < left && left < 4 && west.client.Up("east") && passes()
	})
	p.balancer.change(func() { p.balancer.refuseTCP = false })
	testenv.Eventually(t, "the connections are replaced", complete)
}

func TestTransitAt800Milliseconds(t *testing.T) {
	t.Parallel()
	const rtt = 800 * time.Millisecond
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer listener.Close()
	var accepted atomic.Int32
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			accepted.Add(1)
			conn.Close()
		}
	}()
	p := pair{east: newCluster(t, "east", 1, 1, 1, true), west: newCluster(t, "west", 2, 2, 2, false)}
	p.east.services = map[transit.Service][]string{transit.Store: {listener.Addr().String()}}
	p.balancer = newBalancer(t, p.east.nodes[0].exposed())
	p.balancer.change(func() {
		p.balancer.delay = rtt / 2
		p.balancer.udpLoss = 0.05
	})
	join(p.west, p.east, p.balancer.address.String())
	for _, n := range p.west.nodes {
		testenv.Eventually(t, "the links are up and have an RTT", func() bool {
			return n.link("east", transit.UDP, false).RTT >= rtt && n.link("east", transit.TCP, false).RTT >= rtt &&
				n.link("east", transit.TCP, true).RTT >= rtt
		})
	}
	testenv.Eventually(t, "a dial opens a single connection", func() bool {
		before := accepted.Load()
		stream, err := p.west.nodes[0].client.Dial(t.Context(), transit.Target{Cluster: "east", Service: transit.Store})
		must(t, err)
		stream.Close()
		return accepted.Load() == before+1
	})
}
