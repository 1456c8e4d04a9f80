package l7

import (
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/share"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// connection is a client's connection from accept to close. It is kept small,
// because many are idle.
type connection struct {
	client exchange.Client
	state  connState // its state when it became idle
	socket net.Conn  // client.Conn without TLS
	slot   socketSlot

	// Owned by the idleSet.
	watched   bool // registered with epoll
	fd        int32
	idleSince time.Time
}

// The slot of a backend connection has no value, and is never evictable.
type (
	socketPool = share.Pool[*connection]
	socketSlot = share.Slot[*connection]
)

// connSet limits and counts the connections, and closes the clients' on shutdown.
type connSet struct {
	sockets   *socketPool
	upstreams upstreams
	pipes     chan struct{} // one per splice in progress

	serving sync.WaitGroup
	count   atomic.Int64
	idle    *idleSet

	mu sync.Mutex
	// active holds the sockets that a goroutine is serving.
	active map[net.Conn]activeSocket
}

type activeSocket struct {
	client   *connection   // nil for a backend's socket
	unrouted *balance.Port // set if the client is served without a router
}

// lightFraction: a client with up to 1/64 of the sockets never loses an idle
// connection to another's.
const lightFraction = 64

func newConnSet(b budget) (*connSet, error) {
	idle, err := newIdleSet()
	if err != nil {
		return nil, err
	}
	sockets := &socketPool{
		Capacity: b.sockets, Light: b.sockets / lightFraction, Evict: idle.remove,
	}
	return &connSet{
		sockets: sockets, upstreams: upstreams{sockets: sockets},
		pipes: make(chan struct{}, b.pipes),
		idle:  idle, active: map[net.Conn]activeSocket{},
	}, nil
}

// take gets a slot for one of owner's sockets, if necessary by closing the
// heaviest client's oldest idle connection.
func (s *connSet) take(slot *socketSlot, owner netip.Addr, priority share.Priority) bool {
	if s.sockets.TryTake(slot, owner, priority) {
		return true
	}
	s.upstreams.pruneIfDue(fullPruneDelay)
	evicted, ok := s.sockets.Take(slot, owner, priority)
	if evicted != nil {
		evicted.Value.socket.Close() // at once, whereas closing TLS may block
		go s.end(evicted.Value)
	}
	return ok
}

// begin counts an admitted connection until end is called.
func (s *connSet) begin() {
	s.serving.Add(1)
	s.count.Add(1)
}

// park passes a connection to the idle set, and reports whether that has taken it.
func (s *connSet) park(c *connection) bool {
	s.sockets.SetEvictable(&c.slot, true) // first, because it may resume at once
	return s.idle.add(c)
}

// end closes a connection that is no longer served.
func (s *connSet) end(c *connection) {
	c.client.Conn.Close()
	if c.client.Idle != nil {
		c.client.Idle.End()
	}
	if r, ok := c.client.Router.(exchange.ClosingRouter); ok {
		r.Closed()
	}
	if c.client.Server != nil {
		c.client.Server.Remove()
	}

	s.sockets.Release(&c.slot)
	s.count.Add(-1)
	s.serving.Done()
}

// track makes closeAll close a socket, until untrack is called.
func (s *connSet) track(conn net.Conn, client *connection) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active[conn] = activeSocket{client: client}
}

// hasFewActive reports whether so few connections have a goroutine that their memory does not matter.
func (s *connSet) hasFewActive() bool {
	const few = 64
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.active) < few
}

// markUnrouted notes that a tracked client is served without a router.
func (s *connSet) markUnrouted(conn net.Conn, port *balance.Port) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a, tracked := s.active[conn]; tracked {
		s.active[conn] = activeSocket{a.client, port}
	}
}

// unroutedAt returns the marked clients of the selected ports.
func (s *connSet) unroutedAt(selects func(*balance.Port) bool) (conns []net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn, a := range s.active {
		if a.unrouted != nil && selects(a.unrouted) {
			conns = append(conns, conn)
		}
	}
	return conns
}

func (s *connSet) activeClients() (clients []*connection) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.active {
		if a.client != nil {
			clients = append(clients, a.client)
		}
	}
	return clients
}

func (s *connSet) untrack(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.active, conn)
}

// endExpired ends the connections that have been idle for timeout.
func (s *connSet) endExpired(now time.Time, timeout time.Duration) {
	for _, c := range s.idle.expired(now, timeout) {
		s.end(c)
	}
}

func (s *connSet) closeIdle() {
	for _, c := range s.idle.close() {
		s.end(c)
	}
}

func (s *connSet) closeAll() {
	s.closeIdle()
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.active {
		c.Close()
	}
}
