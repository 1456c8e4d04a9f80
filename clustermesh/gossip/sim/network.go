package sim

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// Unlike memberlist's mock, this network loses, delays and counts packets, and
// a member that does not read blocks no other.
const (
	// headerBytes is the IPv4 and UDP overhead per packet, without link-layer
	// headers.
	headerBytes = 20 + 8
	// queuedPackets limits a member's unread packets. As with a socket buffer,
	// further packets are dropped.
	queuedPackets = 1024
	// A lost SYN is retransmitted after a second, and a lost segment after at
	// least 200 ms: Linux's TCP_TIMEOUT_INIT and TCP_RTO_MIN.
	lostSYN     = time.Second
	lostSegment = 200 * time.Millisecond
)

// network connects the members of one pool in memory.
type network struct {
	loss  atomic.Uint64 // independent loss probability per packet, as float64 bits
	delay time.Duration // one way

	mu    sync.RWMutex
	nodes map[string]*transport // by name
}

// newNetwork returns a network that loses nothing.
func newNetwork(delay time.Duration) *network {
	return &network{delay: delay, nodes: map[string]*transport{}}
}

func (n *network) setLoss(share float64) { n.loss.Store(math.Float64bits(share)) }

// transport is one member's end of a network. It counts the member's outgoing
// traffic.
type transport struct {
	net     *network
	name    string
	addr    *net.UDPAddr
	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{}

	mu    sync.Mutex
	dead  bool
	conns map[*stream]struct{} // this end of each

	sent  atomic.Int64 // packets
	bytes atomic.Int64 // of packets with their headers, and of streams
}

var _ memberlist.NodeAwareTransport = (*transport)(nil)

// join returns the transport of a new member.
func (n *network) join(name string) *transport {
	n.mu.Lock()
	defer n.mu.Unlock()
	i := len(n.nodes) + 1
	t := &transport{
		net: n, name: name, addr: &net.UDPAddr{IP: net.IPv4(10, byte(i>>16), byte(i>>8), byte(i)), Port: 7956},
		packets: make(chan *memberlist.Packet, queuedPackets), streams: make(chan net.Conn, queuedPackets),
		done: make(chan struct{}), conns: map[*stream]struct{}{},
	}
	n.nodes[name] = t
	return t
}

// find returns the member at an address, which may have been killed.
func (n *network) find(a memberlist.Address) (*transport, error) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	t, ok := n.nodes[a.Name]
	if !ok {
		return nil, fmt.Errorf("unknown node %q", a.Name)
	}
	return t, nil
}

// loses reports whether the next packet is lost.
func (n *network) loses() bool {
	loss := math.Float64frombits(n.loss.Load())
	return loss > 0 && rand.Float64() < loss
}

// losesRoundTrip reports whether the next packet or its response is lost.
func (n *network) losesRoundTrip() bool {
	there := n.loses()
	back := n.loses()
	return there || back
}

// kill drops all further traffic to and from the member. Unlike a real failure,
// it also closes open connections, so that a peer without a deadline does not
// block forever.
func (t *transport) kill() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.dead {
		return
	}
	t.dead = true
	close(t.done)
	for s := range t.conns {
		_ = s.Conn.Close() // closing a pipe never fails
	}
}

// track registers a connection to be closed when the member is killed.
func (t *transport) track(c net.Conn) *stream {
	s := &stream{Conn: c, end: t}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.dead {
		_ = c.Close()
		return s
	}
	t.conns[s] = struct{}{}
	return s
}

func (s *stream) Close() error {
	s.end.mu.Lock()
	delete(s.end.conns, s)
	s.end.mu.Unlock()
	return s.Conn.Close()
}

func (t *transport) isDead() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.addr.IP, t.addr.Port, nil
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }

func (t *transport) Shutdown() error {
	t.kill()
	return nil
}

var errNoName = errors.New("members are found by name here")

func (t *transport) WriteTo([]byte, string) (time.Time, error)           { return time.Time{}, errNoName }
func (t *transport) DialTimeout(string, time.Duration) (net.Conn, error) { return nil, errNoName }

func (t *transport) count(b int) {
	t.sent.Add(1)
	t.bytes.Add(int64(b + headerBytes))
}
func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	to, err := t.net.find(a)
	now := time.Now()
	if err != nil || t.isDead() {
		return now, err
	}
	t.count(len(b))
	if t.net.loses() {
		return now, nil
	}
	packet := append([]byte(nil), b...) // memberlist may reuse its buffer
	time.AfterFunc(t.net.delay, func() { to.receive(packet, t.addr) })
	return now, nil
}

func (t *transport) receive(b []byte, from net.Addr) {
	if t.isDead() {
		return
	}
	select {
	case t.packets <- &memberlist.Packet{Buf: b, From: from, Timestamp: time.Now()}:
	default: // the queue is full
	}
}

// DialAddressTimeout blocks for the full timeout if the remote end is
// unresponsive, as with a failed machine. Packet loss only delays it until the
// SYN is retransmitted.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	to, err := t.net.find(a)
	if err != nil {
		return nil, err
	}
	wait := 2 * t.net.delay
	for t.net.losesRoundTrip() {
		wait += lostSYN
	}
	if to.isDead() || wait > timeout {
		t.sleep(timeout)
		return nil, fmt.Errorf("%s: %w", a.Name, os.ErrDeadlineExceeded)
	}
	t.sleep(wait)
	here, there := net.Pipe()
	select {
	case to.streams <- to.track(there):
		return t.track(here), nil
	default:
		return nil, errors.New("too many connections wait at " + a.Name)
	}
}

// sleep waits for d, or until the member is killed.
func (t *transport) sleep(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.done:
	}
}

// stream is one end of a connection, whose first segment may get lost.
type stream struct {
	net.Conn
	end      *transport
	wrote    atomic.Bool
	deadline atomic.Int64 // in Unix nanoseconds; 0 means none
}

func (s *stream) SetDeadline(at time.Time) error {
	s.deadline.Store(at.UnixNano())
	return s.Conn.SetDeadline(at)
}

func (s *stream) Write(b []byte) (int, error) {
	s.end.bytes.Add(int64(len(b)))
	if !s.wrote.Swap(true) {
		s.end.sleep(s.firstDelay())
	}
	return s.Conn.Write(b)
}

// firstDelay returns the delay of the first write. It is capped at the
// deadline, after which the write fails by itself.
func (s *stream) firstDelay() time.Duration {
	wait := s.end.net.delay
	if s.end.net.loses() {
		wait += lostSegment
	}
	if at := s.deadline.Load(); at != 0 {
		wait = min(wait, time.Until(time.Unix(0, at)))
	}
	return wait
}

// name returns a member name of typical length. It has no slash, which
// memberlist's Join treats as the separator between name and address.
func name(i int) string { return "east.node-" + strconv.Itoa(10000+i) }
