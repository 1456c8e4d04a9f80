package http2

import (
	"encoding/binary"
	"sync"
	"time"

	"causeway/lb/l7/exchange"
)

// sweepInterval is the resolution of all deadlines.
const sweepInterval = 50 * time.Millisecond

// sweeper enforces the deadlines and shutdown of all connections, so that none
// needs its own goroutine or timer. It runs while any connection exists.
type sweeper struct {
	mu        sync.Mutex
	clients   map[*client]struct{}
	upstreams map[*upstream]struct{}
	running   bool
}

var globalSweeper = sweeper{clients: map[*client]struct{}{}, upstreams: map[*upstream]struct{}{}}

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
	ticker := time.NewTicker(sweepInterval)
	defer ticker.Stop()
	var clients []*client
	var upstreams []*upstream
	var b batch
	for now := range ticker.C {
		clear(clients)
		clear(upstreams)
		clients = clients[:0]
		upstreams = upstreams[:0]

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

		enforceMemoryLimit(clients)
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

// drainAckTimeout is how long a client without streams has to ack the PING that
// follows a GOAWAY.
const drainAckTimeout = 2 * time.Second

var longAgo = time.Unix(1, 0)

var drainPing = [8]byte{'d', 'r', 'a', 'i', 'n'}

func (c *client) sweep(b *batch, now time.Time) {
	if closed(c.ctx.Done()) {
		c.closeNow()
		return
	}
	if at := c.blockStarted.Load(); at != 0 && c.limits.HeaderTimeout > 0 &&
		now.UnixNano()-at > int64(c.limits.HeaderTimeout) {
		c.closeNow()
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

	c.resetLingering(now)
	if len(c.out.buf) > 0 {
		b.add(&c.conn)
	}

	idle := len(list) == 0 && c.limits.IdleTimeout > 0 && now.Sub(c.idleSince) > c.limits.IdleTimeout
	// A gRPC channel has to lose its connection for wait-for-ready calls to wait.
	backends := len(c.x.Port.Endpoints()) > 0
	c.hadBackends = c.hadBackends || backends
	drained := c.hadBackends && !backends && c.x.Choose == nil
	unserved := c.x.Port.Route().Draining || (c.x.Router == nil && (drained || closed(c.x.Port.Gone())))
	unread := len(c.out.buf)
	switch {
	case c.goAwayStage == 0 && (idle || unserved || closed(c.env.Draining)):
		c.startDrain(b, now)
	case c.goAwayStage == 1 && len(list) == 0 && now.Sub(c.lastTransition) > c.withRTT(drainAckTimeout):
		// It does not ack the PING, so it is gone or not worth waiting for.
		dead = true
	}
	c.parkIfIdle(now)
	c.mu.Unlock()

	if dead {
		c.closeNow()
	}

	memory := 0
	keepalive := c.keepalive.Swap(false)
	for _, s := range list {
		s.mu.Lock()
		if !s.done {
			s.sweep(b, now)
			if now.Sub(s.timers.lastProgress) > sweepInterval {
				s.body.trim()
			}
			memory += s.memory()
			if keepalive && s.up != nil {
				s.up.liveness.probeWanted = true
			}
		}
		s.mu.Unlock()
	}

	c.memory = memory + unread
	c.adjustStreamLimit(b, len(list), memory)
	c.shed(b, list, memory)
}

// startDrain sends the first GOAWAY, unless that has been done. c.mu must be held.
func (c *client) startDrain(b *batch, now time.Time) {
	if c.goAwayStage == 0 {
		c.goAwayStage = 1
		c.lastTransition = now
		c.out.buf = appendPing(appendGoAway(c.out.buf, lastStreamID, codeNone, ""), false, drainPing[:])
		b.add(&c.conn)
	}
}

// pingAcked handles the ack of the PING that follows a GOAWAY. It proves that all
// streams opened before the client saw the GOAWAY have arrived.
func (c *client) pingAcked(b *batch, data []byte) {
	if binary.BigEndian.Uint64(data) != binary.BigEndian.Uint64(drainPing[:]) {
		return
	}

	c.mu.Lock()
	if c.goAwayStage == 1 {
		c.goAwayStage = 2
		c.out.buf = appendGoAway(c.out.buf, c.lastID, codeNone, "")
		if len(c.streams) == 0 {
			c.closing = true
		}
	}
	c.mu.Unlock()
	b.add(&c.conn)
}

// sweep runs the stream's timers. mu is held.
func (s *stream) sweep(b *batch, now time.Time) {
	s.startHeaderTimeout()
	s.startResponseTimeout(now)
	s.sweepUpload(b, now)
	s.noteSilence()
	switch {
	case s.timers.expired(now):
		s.conclude(b, s.endingOfDeadline())
	case s.stalled(now):
		s.failStalled(b, exchange.ClientStalled)
	case s.bodyIdle(now):
		s.failStalled(b, exchange.RequestTimedOut)
	case s.committed:
		if s.attemptExpired(now) {
			s.conclude(b, exchange.AttemptTimedOut)
		}
	case s.timers.retryAt > 0 && now.Sub(s.record.Began) >= s.timers.retryAt:
		s.timers.retryAt = 0
		s.dispatch(b)
	case !s.timers.tryDeadline.IsZero() && now.After(s.timers.tryDeadline), s.attemptExpired(now):
		s.timers.tryDeadline = time.Time{}
		s.conclude(b, exchange.AttemptTimedOut)
	case s.watchNode && s.endpoint != nil && exchange.NodeDown(s.endpoint):
		// The node is dead, or only drained. A request that cannot move to
		// another backend stays, and the liveness probe decides.
		s.watchNode = false
		s.leaveDeadNode(b)
	}
}

// noteSilence tells the balancer if the response is waiting for the backend. Doing that
// here spares the responses that never wait.
func (s *stream) noteSilence() {
	if !s.committed || s.downEnd || s.down.size > 0 || s.downHead != nil {
		return
	}

	// Between two messages, the backend may be waiting for the client's next one.
	owed := s.responseReceived < s.responseLength || s.messages.received > 0
	if owed || s.clientEnd || s.responseReceived == 0 {
		s.attempt.Awaits(owed)
	}
}

// startHeaderTimeout starts a route's HeaderTimeout once the attempt has a connection
// and the client has sent the whole request.
func (s *stream) startHeaderTimeout() {
	if s.route == nil || s.route.timeouts.Header <= 0 || !s.timers.tryDeadline.IsZero() {
		return
	}
	if s.clientEnd && !s.committed && s.endpoint != nil && !s.unsent() {
		s.timers.tryDeadline = time.Now().Add(s.route.timeouts.Header)
	}
}

// startResponseTimeout starts a route's ResponseTimeout once the client has sent the whole request.
// Later calls find an earlier deadline, and keep it.
func (s *stream) startResponseTimeout(now time.Time) {
	if s.route == nil || s.route.timeouts.Response <= 0 || !s.clientEnd {
		return
	}
	if at := now.Add(s.route.timeouts.Response); s.timers.deadline.IsZero() || at.Before(s.timers.deadline) {
		s.timers.deadline = at
	}
}

// unsent reports whether the attempt still waits for a connection.
func (s *stream) unsent() bool { return s.waiting != nil || (s.relay != nil && !s.relay.started) }

// endingOfDeadline tells whose limit the request's deadline is.
func (s *stream) endingOfDeadline() exchange.Ending {
	if s.req.timeout > 0 && s.timers.deadline.Equal(s.record.Began.Add(s.req.timeout)) {
		return exchange.DeadlinePassed
	}
	return exchange.RequestTimedOut
}

func (u *upstream) sweep(b *batch, now time.Time) {
	u.mu.Lock()
	if len(u.out.buf) > 0 {
		b.add(&u.conn)
	}

	retired := u.retired
	next := u.nextID
	hasStreams := len(u.streams) > 0
	idle := len(u.streams) == 0 && u.limits.UpstreamIdle > 0 && now.Sub(u.idleSince) > u.limits.UpstreamIdle
	u.mu.Unlock()

	if u.limits.UpstreamSilence > 0 {
		u.checkLiveness(b, now, next, hasStreams, retired)
	}

	unfit := (idle || u.acks.Stuck()) && !u.pool.private
	if !retired && (unfit || u.pool.abandoned.Load() || closed(u.pool.e.Removed())) {
		u.retire(b)
	}
}
