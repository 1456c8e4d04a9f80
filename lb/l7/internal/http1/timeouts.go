package http1

import (
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// sweepInterval is the resolution of deadlines. Socket deadlines would cost a
// timer update per request.
const sweepInterval = 100 * time.Millisecond

// ioScope selects the I/O that a deadline interrupts.
type ioScope int64

const (
	scopeClient  ioScope = iota // reading from the client
	scopeBackend                // I/O with the backend
	scopeBoth
)

const (
	noDeadline int64 = 0
	fired      int64 = -1
)

var longAgo = time.Unix(1, 0)

// watchdog holds a connection's deadline: Unix nanoseconds with an ioScope in
// the two lowest bits, or noDeadline, or fired.
type watchdog struct {
	deadline atomic.Int64
	ended    atomic.Bool // the context has ended, so all I/O is interrupted
	// stall is a second deadline, in force while an upload waits for the client. It
	// is fired once the response has begun, because then the body may be unwanted.
	stall atomic.Int64
	// slowRead is a third deadline, in force during a write under a minimum rate.
	slowRead atomic.Int64
	// awaited is the backend whose response is awaited, if the request can be
	// retried. The attempt is abandoned if that backend's node dies.
	awaited atomic.Pointer[balance.Endpoint]
	// served is the backend connection that has received the client's whole
	// request. From then on, nothing reads from the client.
	served atomic.Pointer[upstream]
	mu     sync.Mutex // guards up and the sockets' deadlines
	up     *upstream  // the current request's backend connection
}

// arm replaces the deadline. A zero time means none.
func (c *conn) arm(at time.Time, b ioScope) {
	d := noDeadline
	if !at.IsZero() {
		d = at.UnixNano()&^3 | int64(b)
	}
	if c.deadline.Swap(d) == fired {
		c.rearm()
	}
}

// extend moves the idle deadline after progress, unless it has already fired.
func (w *watchdog) extend(limits *deadlines) {
	d := w.deadline.Load()
	if at := limits.forBody(); d != fired && !at.IsZero() {
		w.deadline.CompareAndSwap(d, at.UnixNano()&^3|int64(scopeBoth))
	}
}

// rearm clears the socket deadlines set by a deadline that fired after it
// became obsolete.
func (c *conn) rearm() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended.Load() {
		return
	}
	c.conn.SetDeadline(time.Time{})
	if c.up != nil {
		c.up.conn.SetDeadline(time.Time{})
	}
}

// timedOut reports whether the current deadline has fired.
func (c *conn) timedOut() bool { return c.deadline.Load() == fired }

// checkDeadline interrupts the I/O in scope if the deadline has passed.
func (c *conn) checkDeadline(now int64) {
	d := c.deadline.Load()
	if e := c.awaited.Load(); e != nil && d != fired && exchange.NodeDown(e) {
		c.abandonBackend(e, d)
		return
	}

	b := ioScope(d & 3)
	due := func(at int64) bool { return at > 0 && at <= now }
	if (due(c.stall.Load()) || due(c.slowRead.Load())) && d != fired {
		b = scopeBoth
	} else if d <= 0 || d > now {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.deadline.CompareAndSwap(d, fired) {
		return
	}

	switch b {
	case scopeClient:
		c.conn.SetReadDeadline(longAgo)
	case scopeBoth:
		c.conn.SetDeadline(longAgo)
	}
	if b != scopeClient && c.up != nil {
		c.up.conn.SetDeadline(longAgo)
	}
}

// awaitBody starts or stops the wait for more of the request's body.
func (x *transfer) awaitBody(waiting bool) {
	c := x.c
	at := noDeadline
	received := x.req.coding.data
	if !x.req.chunked {
		received = x.req.length - x.up.remaining
	}

	// A client that expects 100 Continue is waiting for the backend at first.
	deadline := x.plan.AwaitUpload(waiting && (received > 0 || !x.req.expects), received)
	if waiting {
		deadline = sooner(deadline, after(time.Now(), c.env.Limits.StallTimeout))
	}
	if !deadline.IsZero() {
		at = deadline.UnixNano()
	}

	// A wakeup without data, such as for a TLS key update, does not restart it.
	if old := c.stall.Load(); old != fired && (old == noDeadline) != (at == noDeadline) {
		c.stall.CompareAndSwap(old, at)
	}
}

// abandonBackend ends the wait for a backend as if it had timed out.
func (c *conn) abandonBackend(e *balance.Endpoint, d int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.awaited.CompareAndSwap(e, nil) && c.up != nil && c.deadline.CompareAndSwap(d, fired) {
		c.up.conn.SetDeadline(longAgo)
	}
}

// interrupt interrupts all I/O on the connection when the proxy stops.
func (c *conn) interrupt() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended.Store(true)
	c.conn.SetDeadline(longAgo)
	if c.up != nil {
		c.up.conn.SetDeadline(longAgo)
	}
}

// setUpstream sets the backend connection that deadlines apply to. u may be nil.
func (c *conn) setUpstream(u *upstream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.up = u
	c.served.Store(nil)
	if u != nil && c.ended.Load() {
		u.conn.SetDeadline(longAgo)
	}
}

// sweeper enforces the deadlines of an Env's connections.
type sweeper struct {
	mu      sync.Mutex
	conns   map[*conn]struct{}
	running bool
}

var sweepers sync.Map // by *exchange.Env

func sweeperOf(env *exchange.Env) *sweeper {
	if s, ok := sweepers.Load(env); ok {
		return s.(*sweeper)
	}
	s, _ := sweepers.LoadOrStore(env, &sweeper{conns: map[*conn]struct{}{}})
	return s.(*sweeper)
}

func (s *sweeper) add(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns[c] = struct{}{}
	if !s.running {
		s.running = true
		go s.run()
	}
}

func (s *sweeper) remove(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
}

// run ends with the last connection.
func (s *sweeper) run() {
	tick := time.NewTicker(sweepInterval)
	defer tick.Stop()
	for {
		now := (<-tick.C).UnixNano()
		s.mu.Lock()
		polled := 0
		for c := range s.conns {
			c.checkDeadline(now)
			// Map order is random, so every connection gets a turn.
			if u := c.served.Load(); u != nil && polled < maxPolled {
				polled++
				c.propagateDisconnect(u)
			}
		}
		if len(s.conns) == 0 {
			s.running = false
			s.mu.Unlock()
			return
		}
		s.mu.Unlock()
	}
}
