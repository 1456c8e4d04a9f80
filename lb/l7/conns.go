package l7

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// connection is a client's connection from accept to close. It is kept small,
// because many are idle.
type connection struct {
	client exchange.Client
	state  connState // its state when it became idle
	slot   bool      // it holds a connection slot

	// Owned by the idleSet.
	watched   bool // registered with epoll
	idleSince time.Time
}

// connSet limits and counts the client connections, and closes them on shutdown.
type connSet struct {
	slots   chan struct{} // one per connection; nil means unlimited
	serving sync.WaitGroup
	count   atomic.Int64
	idle    *idleSet

	mu sync.Mutex
	// active holds the sockets that a goroutine is serving. The value is the port of
	// a client that is served without a router, or nil.
	active map[net.Conn]*balance.Port
}

// newConnSet returns a set of up to limit connections. 0 means no limit.
func newConnSet(limit int) (*connSet, error) {
	idle, err := newIdleSet()
	if err != nil {
		return nil, err
	}
	s := &connSet{idle: idle, active: map[net.Conn]*balance.Port{}}
	if limit > 0 {
		s.slots = make(chan struct{}, limit)
	}
	return s, nil
}

// admit waits for a free slot, and counts c until end is called. If draining is
// closed first, it returns false but counts c too, because c is already accepted.
// That exceeds the limit by at most one per accept loop.
func (s *connSet) admit(c *connection, draining <-chan struct{}) (withinLimit bool) {
	if s.slots != nil {
		select {
		case s.slots <- struct{}{}:
			c.slot = true
		case <-draining:
		}
	}
	s.serving.Add(1)
	s.count.Add(1)
	return s.slots == nil || c.slot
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
	s.count.Add(-1)
	if c.slot {
		<-s.slots
	}
	s.serving.Done()
}

// track makes closeAll close a socket, until untrack is called.
func (s *connSet) track(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active[conn] = nil
}

// markUnrouted notes that a tracked client is served without a router.
func (s *connSet) markUnrouted(conn net.Conn, port *balance.Port) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, tracked := s.active[conn]; tracked {
		s.active[conn] = port
	}
}

// unroutedAt returns the marked clients of the selected ports.
func (s *connSet) unroutedAt(selects func(*balance.Port) bool) (conns []net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn, port := range s.active {
		if port != nil && selects(port) {
			conns = append(conns, conn)
		}
	}
	return conns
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
