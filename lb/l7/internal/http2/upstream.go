package http2

import (
	"cmp"
	"context"
	"crypto/tls"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
)

// defaultStreams is assumed until a backend's stream limit is known, and
// maxStreams caps that limit.
const defaultStreams, maxStreams = 100, 1000

// upstream is a connection to a backend.
type upstream struct {
	conn
	pool    *pool
	nextID  uint32 // under conn.mu
	retired bool   // no new streams; under conn.mu
	lastID  uint32 // highest stream ID opened; under conn.mu
	pooled  bool   // it has joined the pool; owned by the reader

	messageSincePing atomic.Bool // HEADERS or DATA have arrived since the last PING
	liveness         liveness
}

// pool has an endpoint's connections for one client identity.
type pool struct {
	e   *balance.Endpoint
	pod state.Client
	env *exchange.Env
	tls *tls.Config // nil: plaintext
	// A private pool belongs to one client connection, until that abandons it.
	private   bool
	abandoned atomic.Bool

	waiters     atomic.Int32
	handshaking atomic.Int32 // established connections that wait for SETTINGS
	mu          sync.Mutex
	conns       []*upstream
	dialing     int // connections that are being dialed or await SETTINGS
	streams     int // the backend's stream limit per connection; 0 if unknown
	pending     []*stream
}

type poolKey struct {
	identity uint32
	env      *exchange.Env
	tls      *tls.Config
}

func poolsOf(e *balance.Endpoint) *sync.Map {
	return e.Keep(balance.KeepHTTP2, func() any { return &sync.Map{} }).(*sync.Map)
}

func poolOf(e *balance.Endpoint, pod state.Client, env *exchange.Env, cfg *tls.Config) *pool {
	all := poolsOf(e)
	key := poolKey{pod.Tag(), env, cfg}
	if p, ok := all.Load(key); ok {
		return p.(*pool)
	}
	p, _ := all.LoadOrStore(key, &pool{e: e, pod: pod, env: env, tls: cfg})
	return p.(*pool)
}

// dropIfUnused forgets an unused TLS pool, because its configuration may have been
// replaced. A stream that has just looked it up can still use it.
func (p *pool) dropIfUnused() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tls != nil && len(p.conns)+p.dialing+len(p.pending) == 0 {
		poolsOf(p.e).CompareAndDelete(poolKey{p.pod.Tag(), p.env, p.tls}, p)
	}
}

// acquire opens a backend stream, or queues s for a connection. It returns
// false if the queue is full. The stream's lock must be held.
func (p *pool) acquire(b *batch, s *stream) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, u := range p.conns {
		if u.begin(b, s) {
			return true
		}
	}

	options := &p.e.Port().Route().Options
	room := options.MaxConnections <= 0 || len(p.conns)+p.dialing < options.MaxConnections
	// Requests that a new connection will take do not count as queued, or a
	// burst would overflow merely because the pool is cold.
	expected := p.dialing * cmp.Or(p.streams, defaultStreams)
	if !room && len(p.pending) >= expected+options.MaxPending {
		return false
	}

	s.waiting = p
	p.pending = append(p.pending, s)
	p.waiters.Add(1)
	if room && len(p.pending) > expected {
		p.dialing++
		go p.dial()
	}
	return true
}

func (p *pool) dequeue(s *stream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, have := range p.pending {
		if have == s {
			p.pending = append(p.pending[:i], p.pending[i+1:]...)
			p.waiters.Add(-1)
			return
		}
	}
}

// serve gives free slots to queued streams. No lock may be held.
func (p *pool) serve(b *batch) {
	p.mu.Lock()
	list := p.pending
	p.pending = nil
	p.waiters.Add(-int32(len(list)))
	p.mu.Unlock()

	for _, s := range list {
		s.mu.Lock()
		if s.waiting == p && !s.done {
			s.waiting = nil
			if !p.acquire(b, s) {
				s.conclude(b, exchange.Overflow)
			}
		}
		s.mu.Unlock()
	}
}

// dial opens a connection and becomes its reader. Streams wait for the backend's
// SETTINGS, because a stopping server drops the connections that it has not
// greeted, and it would then be unknown whether it had processed their requests.
func (p *pool) dial() {
	defer p.dropIfUnused()
	conn, err := p.env.Connect(context.Background(), p.e, p.pod, p.tls)
	if err != nil {
		p.connectFailed(err, true)
		return
	}
	defer conn.Close()
	p.handshaking.Add(1)
	u := &upstream{pool: p, nextID: 1}
	u.init(conn, u, &p.env.Limits)
	u.acks = p.env.Silence.Follow(conn, balance.Path{Endpoint: p.e, Identity: p.pod.Identity})
	u.out.buf = append(u.out.buf, Preface...)
	settings := []uint32{settingPush, 0, settingWindow, uint32(streamWindow(u.limits))}
	u.headerBytes = u.limits.AnswerHeaderBytes
	u.headerFields = u.limits.AnswerHeaderFields
	u.maxBlockFrames = maxResponseFrames
	if n := u.headerBytes; n > 0 {
		settings = append(settings, settingHeaderList, uint32(n))
	}

	u.out.buf = appendSettings(u.out.buf, settings...)
	u.recvWindow = backendWindow
	u.out.buf = appendWindow(u.out.buf, 0, backendWindow-defaultWindow)
	if limit := u.limits.UpstreamGreeting; limit > 0 {
		_ = conn.SetReadDeadline(time.Now().Add(limit)) // It fails only if the read does.
	}

	var b batch
	b.add(&u.conn)
	b.flush()
	err = u.run()
	if !u.pooled {
		p.handshaking.Add(-1)
		u.markDead()
		p.connectFailed(exchange.GreetingError(err, p.tls), false)
		return
	}
	u.cleanUp()
	globalSweeper.removeUpstream(u)
}

// connectFailed retries the queued streams elsewhere after a failure to connect.
// dialing is false if the failure was in the HTTP/2 handshake.
func (p *pool) connectFailed(err error, dialing bool) {
	p.mu.Lock()
	p.dialing--
	list := p.pending
	p.pending = nil
	p.waiters.Add(-int32(len(list)))
	p.mu.Unlock()

	var b batch
	for _, s := range list {
		s.mu.Lock()
		if s.waiting == p && !s.done {
			s.waiting = nil
			if dialing || p.tls != nil {
				s.redial.Failed(p.e, err)
			}
			s.retryConnect(&b, err)
		}
		s.mu.Unlock()
	}
	b.flush()
}

// begin opens a stream for s, whose lock is held.
func (u *upstream) begin(b *batch, s *stream) bool {
	u.mu.Lock()
	if u.dead || u.retired || u.closing || len(u.streams) >= min(u.peerMaxStreams, maxStreams) ||
		u.nextID > lastStreamID-2 {
		u.mu.Unlock()
		return false
	}

	id := u.nextID
	u.nextID += 2
	u.lastID = id
	u.streams[id] = s
	s.up = u
	s.upID = id
	s.upWindow = u.initialWindow
	s.body.sent = 0
	s.upOffset = u.bytesWritten + int64(len(u.out.buf))
	s.responseLength = -1
	last := s.clientEnd && len(s.body.buf) == 0 && s.req.trailers == nil
	s.upEnd = last
	u.sendHeaders(id, s.req.fields, last)
	u.mu.Unlock()

	u.acks.Sent()
	b.add(&u.conn)
	s.pumpUp(b)
	if more := s.extra.inherit(s.c, time.Duration(u.rtt.Load())); more > 0 {
		u.queueControlFrame(b, func(o []byte) []byte { return appendWindow(o, id, more) })
	}
	return true
}

func (u *upstream) release(b *batch, id uint32) {
	u.mu.Lock()
	u.removeStream(id)
	if u.retired && len(u.streams) == 0 {
		u.closing = true
	}
	u.mu.Unlock()
	b.add(&u.conn)
	if u.pool.waiters.Load() > 0 {
		b.pools = append(b.pools, u.pool)
	}
}

// retire stops new streams, and closes the connection after the last one.
func (u *upstream) retire(b *batch) {
	u.mu.Lock()
	u.retired = true
	if len(u.streams) == 0 {
		u.closing = true
	}
	u.mu.Unlock()
	u.pool.remove(u)
	b.add(&u.conn)
	if u.pool.waiters.Load() > 0 {
		b.pools = append(b.pools, u.pool)
	}
}

func (p *pool) remove(u *upstream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, have := range p.conns {
		if have == u {
			p.conns = append(p.conns[:i:i], p.conns[i+1:]...)
			return
		}
	}
}

// settingsApplied applies the backend's stream limit. A new connection joins
// the pool once that limit is above 0.
func (u *upstream) settingsApplied(b *batch) {
	u.mu.Lock()
	streams := min(u.peerMaxStreams, maxStreams)
	retired := u.retired
	u.mu.Unlock()

	if streams == 0 || retired {
		return
	}

	p := u.pool
	p.mu.Lock()
	p.streams = streams
	if !u.pooled {
		p.dialing--
		p.conns = append(p.conns, u)
	}
	p.mu.Unlock()

	if !u.pooled {
		u.pooled = true
		p.handshaking.Add(-1)
		_ = u.socket.SetReadDeadline(time.Time{}) // It fails only if the read does.
		globalSweeper.addUpstream(u)
	}

	// Serve before reading the next frame, so that an immediate GOAWAY counts
	// against the queued streams. Otherwise they would redial such a backend
	// forever.
	p.serve(b)
}

func (u *upstream) cleanUp() {
	u.pool.remove(u)
	var b batch
	streams := u.markDead()

	u.mu.Lock()
	written := u.bytesWritten
	u.mu.Unlock()

	// Handle truncated streams last, so that the others no longer keep their
	// clients' connections open.
	var truncated []*stream
	streams = slices.DeleteFunc(streams, func(s *stream) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.up == u && s.upID != 0 && !s.done {
			s.truncateResponse()
		}
		if s.truncated {
			truncated = append(truncated, s)
		}
		return s.truncated
	})
	for _, s := range append(streams, truncated...) {
		s.mu.Lock()
		if s.up == u && s.upID != 0 && !s.done {
			s.upID = 0
			progress := s.progress()
			progress.Sent = s.upOffset < written
			s.retryOrFail(&b, exchange.Lost, exchange.Judge(exchange.Lost, &progress), connectionLost)
		}
		s.mu.Unlock()
	}

	if u.pool.waiters.Load() > 0 {
		b.pools = append(b.pools, u.pool)
	}
	b.flush()
}

func (u *upstream) window(s *stream) *int64  { return &s.upWindow }
func (u *upstream) pingAcked(*batch, []byte) {}
func (u *upstream) settingsAcked()           {}
func (u *upstream) streamID(s *stream) uint32 {
	if s.up != u {
		return 0
	}
	return s.upID
}

func (u *upstream) pump(b *batch, s *stream) {
	if s.up == u {
		s.pumpUp(b)
	}
}

func (u *upstream) neverOpened(id uint32) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return id%2 == 0 || id > u.lastID
}

// lock returns the stream with that ID, locked, or nil.
func (u *upstream) lock(id uint32) *stream {
	u.mu.Lock()
	s := u.streams[id]
	u.mu.Unlock()
	if s == nil {
		return nil
	}
	s.mu.Lock()
	if s.up != u || s.upID != id || s.done {
		s.mu.Unlock()
		return nil
	}
	return s
}

func (u *upstream) headers(
	b *batch, id uint32, last bool, fields []hpack.HeaderField, tooLarge bool,
) *connError {
	if u.neverOpened(id) {
		return &connError{codeProtocol, "HEADERS of an idle stream"}
	}

	u.noteMessage()
	s := u.lock(id)
	if s == nil {
		return nil
	}
	defer s.mu.Unlock()

	if tooLarge {
		s.fail(b, responseTooLarge)
	} else {
		s.handleResponseHeaders(b, fields, u.listSize, last)
	}
	return nil
}

func (u *upstream) data(b *batch, id uint32, last bool, data []byte, padding int) *connError {
	u.noteMessage()
	s := u.lock(id)
	if s == nil {
		return nil
	}
	defer s.mu.Unlock()

	s.responseReceived += int64(len(data))
	s.downOutstanding += len(data) + padding
	if !s.committed || s.downEnd || s.downOutstanding > streamWindow(u.limits)+s.extra.size ||
		(s.responseLength >= 0 &&
			(s.responseReceived > s.responseLength || (last && s.responseReceived != s.responseLength))) {
		s.protocolError(b)
		return nil
	}

	if s.req.grpc {
		s.messages.track(data)
	}

	s.downEnd = last
	if last {
		s.releaseIfRequestSent(b)
	}
	if padding > 0 {
		s.creditBackend(b, padding)
	}
	if len(data) > 0 || last {
		s.deliver(b, data)
	}
	return nil
}

func (u *upstream) reset(b *batch, id uint32, c code) *connError {
	s := u.lock(id)
	if s == nil {
		return nil
	}
	defer s.mu.Unlock()

	if c == codeNone && s.downEnd {
		// The response is complete, and the rest of the request is not needed
		// (RFC 9113, 8.1).
		s.releaseUpstream(b)
		s.upEnd = true
		return nil
	}

	s.releaseUpstream(b)
	if c == codeRefused {
		s.retryUnprocessed(b)
		return nil
	}

	if s.timers.expired(time.Now()) {
		// A gRPC server knows the deadline too, and cancels the stream when it
		// passes. The client must see a timeout, whichever side notices first.
		s.conclude(b, s.endingOfDeadline())
		return nil
	}
	s.retryOrFail(b, exchange.Lost, s.judge(exchange.Lost), resetBy(c))
	return nil
}

func (u *upstream) streamError(b *batch, s *stream, id uint32, c code) *connError {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.up == u && s.upID == id {
		s.protocolError(b)
	}
	return nil
}

func (u *upstream) goAway(b *batch, last uint32, _ code) {
	u.retire(b)
	u.mu.Lock()
	var list []*stream
	for id, s := range u.streams {
		if id > last {
			list = append(list, s)
		}
	}
	u.mu.Unlock()

	for _, s := range list {
		s.mu.Lock()
		if s.up == u && s.upID > last && !s.done {
			s.releaseUpstream(b)
			s.retryUnprocessed(b)
		}
		s.mu.Unlock()
	}
}
