package http2

import (
	"encoding/binary"
	"sync"
	"time"

	"causeway/lb"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// sweepEvery is the resolution of all deadlines.
const sweepEvery = 50 * time.Millisecond

// sweeper enforces the deadlines and shutdown of all connections, so that none
// needs its own goroutine or timer. It runs while any connection exists.
type sweeper struct {
	mu        sync.Mutex
	clients   map[*client]struct{}
	upstreams map[*upstream]struct{}
	running   bool
}

var sweeping = sweeper{clients: map[*client]struct{}{}, upstreams: map[*upstream]struct{}{}}

func (w *sweeper) add(c *client) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.clients[c] = struct{}{}
	w.start()
}

func (w *sweeper) addUpstream(u *upstream) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.upstreams[u] = struct{}{}
	w.start()
}

func (w *sweeper) start() {
	if !w.running {
		w.running = true
		go w.run()
	}
}

func (w *sweeper) remove(c *client) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.clients, c)
}

func (w *sweeper) removeUpstream(u *upstream) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.upstreams, u)
}

func (w *sweeper) run() {
	ticker := time.NewTicker(sweepEvery)
	defer ticker.Stop()
	var clients []*client
	var upstreams []*upstream
	var b batch
	for now := range ticker.C {
		clear(clients)
		clear(upstreams)
		clients, upstreams = clients[:0], upstreams[:0]
		w.mu.Lock()
		if len(w.clients)+len(w.upstreams) == 0 {
			w.running = false
			w.mu.Unlock()
			return
		}
		for c := range w.clients {
			clients = append(clients, c)
		}
		for u := range w.upstreams {
			upstreams = append(upstreams, u)
		}
		w.mu.Unlock()
		for _, c := range clients {
			c.sweep(&b, now)
		}
		relieve(clients)
		for _, u := range upstreams {
			u.sweep(&b, now)
		}
		b.flush()
	}
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// pongWithin is how long a client without streams has to ack the PING that
// follows a GOAWAY.
const pongWithin = 2 * time.Second

var longAgo = time.Unix(1, 0)

var drainPing = [8]byte{'d', 'r', 'a', 'i', 'n'}

func (c *client) sweep(b *batch, now time.Time) {
	if closed(c.ctx.Done()) {
		c.cut()
		return
	}
	if at := c.headBegan.Load(); at != 0 && c.limits.HeaderTimeout > 0 &&
		now.UnixNano()-at > int64(c.limits.HeaderTimeout) {
		c.cut()
		return
	}
	dead := false
	c.mu.Lock()
	var list []*stream
	if len(c.streams) > 0 {
		list = make([]*stream, 0, len(c.streams))
		for _, s := range c.streams {
			list = append(list, s)
		}
	}
	if len(c.out.buf) > 0 {
		b.touch(&c.conn)
	}
	idle := len(list) == 0 && c.limits.IdleTimeout > 0 && now.Sub(c.quiet) > c.limits.IdleTimeout
	other := c.x.Port.Route().App == lb.AppHTTP1 // HTTP/1-only backends need another engine.
	// A gRPC channel has to lose its connection for wait-for-ready calls to wait.
	backends := len(c.x.Port.Endpoints()) > 0
	c.served = c.served || backends
	emptied := c.served && !backends && c.x.Choose == nil
	unserved := c.x.Router == nil && (emptied || other || closed(c.x.Port.Gone()))
	unread := len(c.out.buf)
	switch {
	case c.leaving == 0 && (idle || unserved || closed(c.env.Draining)):
		c.leaving, c.turned = 1, now
		c.out.buf = appendPing(appendGoAway(c.out.buf, lastStreamID, codeNone, ""), false, drainPing[:])
		b.touch(&c.conn)
	case c.leaving == 1 && len(list) == 0 && now.Sub(c.turned) > pongWithin:
		// It does not ack the PING, so it is gone or not worth waiting for.
		dead = true
	}
	c.sweepRest(now)
	c.mu.Unlock()
	if dead {
		c.cut()
	}
	memory, keepalive := 0, c.keepalive.Swap(false)
	for _, s := range list {
		s.mu.Lock()
		if !s.done {
			s.sweep(b, now)
			if now.Sub(s.timers.moved) > sweepEvery {
				s.body.trim()
			}
			memory += s.memory()
			if keepalive && s.up != nil {
				s.up.pulse.wanted = true
			}
		}
		s.mu.Unlock()
	}
	c.memory = memory + unread
	c.admit(b, len(list), memory)
	c.shed(b, list, memory)
}

// pong handles the ack of the PING that follows a GOAWAY. It proves that all
// streams opened before the client saw the GOAWAY have arrived.
func (c *client) pong(b *batch, data []byte) {
	if binary.BigEndian.Uint64(data) != binary.BigEndian.Uint64(drainPing[:]) {
		return
	}
	c.mu.Lock()
	if c.leaving == 1 {
		c.leaving = 2
		c.out.buf = appendGoAway(c.out.buf, c.last, codeNone, "")
		if len(c.streams) == 0 {
			c.closing = true
		}
	}
	c.mu.Unlock()
	b.touch(&c.conn)
}

// sweep runs the stream's timers. mu is held.
func (s *stream) sweep(b *batch, now time.Time) {
	switch {
	case s.timers.late(now):
		s.outcome = s.timeoutOutcome()
		s.local(b, tooLate)
	case s.stalled(now):
		s.cutStalled(b)
	case s.committed:
		if s.overdue(now) {
			s.local(b, tooLate)
		}
	case s.timers.retryAt > 0 && now.Sub(s.record.Began) >= s.timers.retryAt:
		s.timers.retryAt = 0
		s.dispatch(b)
	case !s.timers.tryUntil.IsZero() && now.After(s.timers.tryUntil), s.overdue(now):
		unsent, outcome := s.unsent(), s.timeoutOutcome()
		s.timers.tryUntil = time.Time{}
		s.drop(b, codeCancel)
		if unsent || s.repeatable() {
			s.again(b, outcome, tooLate, true)
		} else {
			s.outcome = outcome
			s.local(b, tooLate)
		}
	case s.sure && s.endpoint != nil && exchange.NodeDown(s.endpoint):
		// The node is dead, or only drained. A request that cannot move to
		// another backend stays, and the liveness probe decides.
		s.sure = false
		if s.unsent() || s.repeatable() && s.body.replayable && s.takeRetry() {
			s.drop(b, codeCancel)
			s.again(b, balance.Failure, nodeLost, false)
		}
	}
}

// unsent reports whether the attempt still waits for a connection.
func (s *stream) unsent() bool { return s.waiting != nil || s.relay != nil && s.relay.conn == nil }

// timeoutOutcome classifies an expired deadline. It is neutral if the backend
// has responded, as to a watch with a deadline, or if no connection exists yet,
// which a network policy may cause.
func (s *stream) timeoutOutcome() balance.Outcome {
	if s.committed || s.unsent() && (s.waiting == nil || s.waiting.greeting.Load() == 0) {
		return balance.Neutral
	}
	// Clients from outside must not get a backend ejected by a short deadline or a
	// slow upload.
	if s.route != nil && (s.req.timeout > 0 || !s.clientEnd) {
		return balance.Neutral
	}
	return balance.Failure
}

func (u *upstream) sweep(b *batch, now time.Time) {
	u.mu.Lock()
	if len(u.out.buf) > 0 {
		b.touch(&u.conn)
	}
	gone, next, waits := u.gone, u.next, len(u.streams) > 0
	idle := len(u.streams) == 0 && u.limits.UpstreamIdle > 0 && now.Sub(u.quiet) > u.limits.UpstreamIdle
	u.mu.Unlock()
	if u.limits.UpstreamSilence > 0 {
		u.watch(b, now, next, waits, gone)
	}
	if !gone && (idle && !u.pool.private || u.pool.abandoned.Load() || closed(u.pool.e.Removed())) {
		u.retire(b)
	}
}
