package wireguard

import (
	"errors"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/tunnel/internal/marks"
)

// nat is a UDP relay that acts as a NAT: b sees a's packets come from a relay
// port, which can change.
type nat struct {
	t      *testing.T
	inside *net.UDPConn // a's destination
	b      netip.AddrPort

	mu      sync.Mutex
	a       netip.AddrPort
	outside *net.UDPConn // the source that b sees
	done    sync.WaitGroup
}

// newNAT relays between a and b at an address of the hub.
func newNAT(t *testing.T, hub *machine, b netip.AddrPort) *nat {
	n := &nat{t: t, b: b}
	n.inside = n.listen(hub, b.Port())
	n.rebind(hub)
	n.done.Add(1)
	go n.toB()
	t.Cleanup(func() {
		n.inside.Close()
		n.outside.Close()
		n.done.Wait()
	})
	return n
}

func (n *nat) listen(hub *machine, port uint16) *net.UDPConn {
	n.t.Helper()
	var conn *net.UDPConn
	var err error
	hub.in(func() {
		conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(hub.row.Address, port)))
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return conn
}

// rebind makes the relay use another port toward b, like a NAT whose mapping
// has expired.
func (n *nat) rebind(hub *machine) {
	n.t.Helper()
	conn := n.listen(hub, 0)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.outside != nil {
		n.outside.Close()
	}
	n.outside = conn
	n.done.Add(1)
	go n.toA(conn)
}

func (n *nat) port() uint16 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.outside.LocalAddr().(*net.UDPAddr).AddrPort().Port()
}

func (n *nat) toB() {
	defer n.done.Done()
	buffer := make([]byte, 2048)
	for {
		size, from, err := n.inside.ReadFromUDPAddrPort(buffer)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		n.mu.Lock()
		n.a = from
		out := n.outside
		n.mu.Unlock()
		_, _ = out.WriteToUDPAddrPort(buffer[:size], n.b) // Loss is acceptable.
	}
}

func (n *nat) toA(conn *net.UDPConn) {
	defer n.done.Done()
	buffer := make([]byte, 2048)
	for {
		size, _, err := conn.ReadFromUDPAddrPort(buffer)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		n.mu.Lock()
		to := n.a
		n.mu.Unlock()
		if to.IsValid() {
			_, _ = n.inside.WriteToUDPAddrPort(buffer[:size], to) // Loss is acceptable.
		}
	}
}

func TestBehindNAT(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		list := machines(t, kind, 3, families{})
		a := list[0]
		b := list[1]
		hub := list[2]
		a.cfg.Keepalive = time.Second
		a.open()
		b.open()
		relay := newNAT(t, hub, netip.AddrPortFrom(b.row.Address, b.cfg.Ports[0]))
		hidden := a.row
		seen := b.row
		hidden.Address = netip.MustParseAddr("172.29.1.77") // unassigned
		seen.Address = hub.row.Address
		must(t, b.wg.Update(t.Context(), hidden))
		must(t, a.wg.Update(t.Context(), seen))
		// If the handshake is late, b may re-add its peer in the middle of it.
		// Then only a can initiate another, which it does when its packets get
		// no response.
		awaitPacket(t, a, b, 0, 0)
		b.awaitSession(a, 0, 0)
		awaitPacket(t, b, a, 0, 0)
		atRelay := func(s Status) bool {
			return s.Peers[0].Endpoint == netip.AddrPortFrom(hub.row.Address, relay.port())
		}
		awaitStatus(t, b, "endpoint at the NAT", atRelay)

		// A row with the same endpoint does not undo the roaming.
		hidden.MTU--
		must(t, b.wg.Update(t.Context(), hidden))
		awaitStatus(t, b, "endpoint at the NAT", atRelay)

		// Keepalives alone teach b the new port.
		relay.rebind(hub)
		awaitStatus(t, b, "endpoint at the NAT's new port", atRelay)
		awaitPacket(t, b, a, 0, 0)

		// b remembers the endpoint when its device is recreated.
		b.awaitSaved(func(s peersState) bool {
			return s.Endpoints[a.wg.Keys()[0].Key] == netip.AddrPortFrom(hub.row.Address, relay.port())
		})
		b.removeDevice(0)
		awaitStatus(t, b, "new device", func(s Status) bool {
			return s.Repairs["device"] == 1 && len(s.Peers) == 1
		})
		awaitPacket(t, b, a, 0, 0)
	})
}

func TestRoaming(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		awaitPacket(t, a, b, 0, 0)
		a.in(func() { a.address(netip.MustParsePrefix("172.29.1.101/24")) })
		awaitPacket(t, a, b, 0, 0)
		awaitPacket(t, b, a, 0, 0)
		moved := netip.MustParseAddrPort("172.29.1.101:51871")
		awaitStatus(t, b, "endpoint at the new address", func(s Status) bool {
			return s.Peers[0].Endpoint == moved
		})
		a.row.Address = moved.Addr() // The row catches up.
		must(t, b.wg.Update(t.Context(), a.row))
		awaitPacket(t, b, a, 0, 0)

		// The row changes before a has sent anything.
		a.in(func() { a.address(netip.MustParsePrefix("172.29.1.102/24")) })
		a.row.Address = netip.MustParseAddr("172.29.1.102")
		must(t, b.wg.Update(t.Context(), a.row))
		awaitPacket(t, b, a, 0, 0)
	})
}

// The kernel fragments marked packets that exceed a peer's path MTU.
func TestSmallPath(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		mtus := func() (small, usual int) {
			routes, err := netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: marks.SlotTable},
				netlink.RT_FILTER_TABLE)
			must(t, err)
			for _, r := range routes {
				if r.Dst != nil && r.Dst.IP.Equal(b.tunnel(0).AsSlice()) && r.Tos == smallTOS && r.MTULock {
					small = r.MTU
				}
			}
			return small, len(routes)
		}
		for _, c := range []struct {
			mtu, small, routes int
		}{{1390, 0, 2}, {1200, 1250, 3}, {1100, 1150, 3}, {1280, 0, 2}, {1200, 1250, 3}} {
			b.row.MTU = c.mtu
			must(t, a.wg.Update(t.Context(), b.row))
			a.in(func() {
				if small, routes := mtus(); small != c.small || routes != c.routes {
					t.Errorf("at an MTU of %d: %d for small ones and %d routes, want %d and %d",
						c.mtu, small, routes, c.small, c.routes)
				}
			})
		}
		must(t, a.wg.Delete(t.Context(), b.row))
		a.in(func() {
			if _, routes := mtus(); routes != 1 {
				t.Errorf("%d routes are left, want the one that is unreachable", routes)
			}
		})
	})
}
