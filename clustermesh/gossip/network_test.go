package gossip

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// network connects nodes in memory, so that tests run in fake time
// (testing/synctest) and are unaffected by load. Packet loss is configurable
// for each pair of addresses. Streams can fail to connect but lose no data,
// because TCP retransmits.
type network struct {
	mu    sync.Mutex
	ports map[string]*port
	cut   map[[2]netip.Addr]float64 // loss probability, by direction
	down  map[netip.Addr]bool       // machines without power
	// far holds the RTT between distant addresses, to which packets add up to 10%.
	far map[[2]netip.Addr]time.Duration
}

// port is a socket of one node.
type port struct {
	net     *network
	address netip.AddrPort
	answer  respondFunc // may be nil
	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{}
	once    sync.Once
}

const delay = 500 * time.Microsecond // one way

func newNetwork() *network {
	return &network{
		ports: map[string]*port{}, cut: map[[2]netip.Addr]float64{}, down: map[netip.Addr]bool{},
		far: map[[2]netip.Addr]time.Duration{},
	}
}

func (n *network) setRTT(a, b netip.Addr, rtt time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.far[[2]netip.Addr{a, b}], n.far[[2]netip.Addr{b, a}] = rtt, rtt
}

// distance returns what distance adds to one packet's latency.
func (n *network) distance(from, to netip.Addr) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	rtt := n.far[[2]netip.Addr{from, to}]
	return rtt/2 + rand.N(rtt/20+1)
}

// exchangeTime returns how long TCP takes for a round trip between distant
// addresses, with up to three retransmissions.
func (n *network) exchangeTime(a, b netip.Addr) time.Duration {
	took := n.distance(a, b) + n.distance(b, a)
	for i := 0; took > 0 && i < 3 && !(n.passes(a, b) && n.passes(b, a)); i++ {
		took += time.Second << i
	}
	return took
}

// distantConn delays the first data that it receives.
type distantConn struct {
	net.Conn
	wait time.Duration
}

func (c *distantConn) Read(b []byte) (int, error) {
	time.Sleep(c.wait)
	c.wait = 0
	return c.Conn.Read(b)
}

func (n *network) open(a netip.AddrPort, answer respondFunc) *port {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := &port{
		net: n, address: a, answer: answer, packets: make(chan *memberlist.Packet, 4096),
		streams: make(chan net.Conn, 256), done: make(chan struct{}),
	}
	n.ports[a.String()] = p
	return p
}

// lose sets the loss probability from one address to another.
func (n *network) lose(from, to netip.Addr, share float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[[2]netip.Addr{from, to}] = share
}

func (n *network) power(a netip.Addr, on bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down[a] = !on
}

// passes reports whether a packet is delivered.
func (n *network) passes(from, to netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.down[from] && !n.down[to] && rand.Float64() >= n.cut[[2]netip.Addr{from, to}]
}

func (n *network) find(address string) *port {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.ports[address]
}

func (p *port) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return p.address.Addr().AsSlice(), int(p.address.Port()), nil
}

func (p *port) PacketCh() <-chan *memberlist.Packet { return p.packets }
func (p *port) StreamCh() <-chan net.Conn           { return p.streams }

func (p *port) WriteTo(b []byte, address string) (time.Time, error) {
	return p.WriteToAddress(b, memberlist.Address{Addr: address})
}

func (p *port) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	to := p.net.find(a.Addr)
	if to == nil || !p.net.passes(p.address.Addr(), to.address.Addr()) {
		return time.Now(), nil
	}
	packet := append([]byte(nil), b...)
	time.AfterFunc(delay+p.net.distance(p.address.Addr(), to.address.Addr()), func() { to.receive(packet, p.address) })
	return time.Now(), nil
}

func (p *port) receive(packet []byte, from netip.AddrPort) {
	if p.closed() {
		return
	}
	if p.answer != nil {
		if answer, taken := p.answer(packet, from.Addr()); taken {
			if answer != nil {
				_, _ = p.WriteTo(answer, from.String())
			}
			return
		}
	}
	select {
	case p.packets <- &memberlist.Packet{Buf: packet, From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now()}:
	default:
	}
}

func (p *port) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return p.DialAddressTimeout(memberlist.Address{Addr: address}, timeout)
}

// DialAddressTimeout blocks for the full timeout if the path is down, and fails
// immediately if the port is closed.
func (p *port) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	at, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return nil, err
	}
	handshake := p.net.exchangeTime(p.address.Addr(), at.Addr())
	response := p.net.exchangeTime(p.address.Addr(), at.Addr())
	if !p.net.connects(p.address.Addr(), at.Addr()) || handshake > max(timeout, 0) {
		select {
		case <-time.After(timeout):
		case <-p.done:
		}
		return nil, fmt.Errorf("%s: %w", a.Addr, os.ErrDeadlineExceeded)
	}
	time.Sleep(handshake)
	to := p.net.find(a.Addr)
	// Exclude a concurrent Shutdown. A pipe is unbuffered and memberlist writes
	// without a deadline, so an unread connection would block forever.
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	if to == nil || to.closed() {
		return nil, fmt.Errorf("%s: connection refused", a.Addr)
	}
	here, there := net.Pipe()
	select {
	case to.streams <- there:
		return &distantConn{here, response}, nil
	default:
		return nil, fmt.Errorf("%s: too many connections", a.Addr)
	}
}

// connects reports whether TCP can connect. Partial loss only delays it.
func (n *network) connects(a, b netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.down[a] && !n.down[b] && n.cut[[2]netip.Addr{a, b}] < 1 && n.cut[[2]netip.Addr{b, a}] < 1
}

func (p *port) closed() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// Shutdown closes the socket and any connections not yet accepted.
func (p *port) Shutdown() error {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	p.once.Do(func() { close(p.done) })
	for {
		select {
		case c := <-p.streams:
			_ = c.Close()
		default:
			return nil
		}
	}
}
