package http2

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
)

// client is an HTTP/2 connection from a client.
type client struct {
	conn
	ctx     context.Context
	env     *exchange.Env
	x       *exchange.Client
	address string // for x-forwarded-for

	pin atomic.Pointer[exchange.Pin] // set once, before the first private stream

	// Owned by the reader.
	lastID    uint32
	resets    float64 // the level of countReset's bucket
	lastReset time.Time
	resetIDs  []uint32 // streams that we reset recently, on which the client may still send
	resetNext int
	resetUpTo uint32 // the highest stream that no longer fits in resetIDs

	// Owned by the sweeper.
	advertised int // the stream limit last sent
	memory     int // bytes held for it at the last sweep

	// Under conn.mu.
	allowed         int // the highest stream limit acknowledged, which is enforced; 0: none
	offered         int // the highest stream limit sent
	spareStreams    []*stream
	lingering       []lingering // oldest first
	hadBackends     bool        // its port has had a backend
	parking         bool        // its reader should return
	parked          bool        // its reader has returned
	goAwayStage     int         // 0: open, 1: first GOAWAY sent, 2: final GOAWAY sent
	lastTransition  time.Time   // time of the first GOAWAY, or else of the reader's last resumption
	completed       int         // completed streams, consumed by countReset
	extraWindow     int         // extra window granted to its streams' backends, in bytes
	peakExtraWindow int         // largest extra window of any one stream
	uploadWindow    int         // extra window granted to its requests, in bytes
}

func readPreface(env *exchange.Env, x *exchange.Client) error {
	if d := env.Limits.HeaderTimeout; d > 0 {
		x.Conn.SetReadDeadline(time.Now().Add(d))
	}

	for len(x.Read) < len(Preface) {
		if !strings.HasPrefix(Preface, string(x.Read)) {
			break
		}
		more := make([]byte, 4<<10)
		n, err := x.Conn.Read(more)
		x.Read = append(x.Read, more[:n]...)
		if err != nil && n == 0 {
			return err
		}
	}

	if !strings.HasPrefix(string(x.Read), Preface) {
		goAway := appendGoAway(appendSettings(nil), 0, codeProtocol, "not HTTP/2")
		x.Conn.Write(goAway) //nolint:errcheck // It is closed anyway.
		return errors.New("not HTTP/2")
	}

	x.Read = x.Read[len(Preface):]
	x.Conn.SetReadDeadline(time.Time{})
	return nil
}

func newClient(ctx context.Context, env *exchange.Env, x *exchange.Client) *client {
	c := &client{ctx: ctx, env: env, x: x, address: x.Address.Addr().String()}
	c.init(x.Conn, c, &env.Limits)
	c.allowed = min(env.Limits.Streams, streamStep)
	c.advertised = c.allowed
	if env.Limits.HTTP2Memory > 0 {
		c.maxBlockBytes = 2 * env.Limits.HeaderBytes
	}
	c.preread = x.Read
	x.Read = nil
	return c
}

// streamWindow returns the bytes that a stream may buffer. It is at least the
// default window, which a peer may use before it receives our SETTINGS.
func streamWindow(l *exchange.Limits) int { return max(defaultWindow, l.Buffer) }

func (c *client) sendSettings() {
	l := &c.env.Limits
	pairs := []uint32{settingWindow, uint32(streamWindow(l))}
	if l.Streams > 0 {
		pairs = append(pairs, settingStreams, uint32(min(l.Streams, streamStep)))
	}
	if l.HeaderBytes > 0 {
		pairs = append(pairs, settingHeaderList, uint32(l.HeaderBytes))
	}

	var b batch
	c.queueControlFrame(&b, func(o []byte) []byte {
		return appendWindow(appendSettings(o, pairs...), 0, connWindow-defaultWindow)
	})
	b.flush()
}

func (c *client) neverOpened(id uint32) bool { return id > c.lastID || id%2 == 0 }
func (c *client) window(s *stream) *int64    { return &s.downWindow }
func (c *client) pump(b *batch, s *stream)   { s.pumpDown(b, nil) }
func (c *client) streamID(s *stream) uint32 {
	if s.done {
		return 0
	}
	return s.id
}

func (c *client) goAway(*batch, uint32, code) {}
func (c *client) settingsApplied(*batch)      {}

func (c *client) find(id uint32) *stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.streams[id]
}

func (c *client) headers(
	b *batch, id uint32, last bool, fields []hpack.HeaderField, tooLarge bool,
) *connError {
	if id%2 == 0 {
		return &connError{codeProtocol, "a client's stream with an even number"}
	}
	if id <= c.lastID {
		return c.trailers(b, id, last && !tooLarge, fields)
	}

	c.lastID = id
	c.mu.Lock()
	full := c.allowed > 0 && len(c.streams) >= c.allowed
	late := c.goAwayStage == 2
	unread := len(c.out.buf) > maxOutput
	c.mu.Unlock()

	if unread {
		return &connError{codeEnhanceYourCalm, "responses are not being read"}
	}
	if late {
		return c.ignore(id)
	}
	if full {
		return c.refuse(b, id, codeRefused)
	}

	s, route := c.newStream(fields)
	s.id = id
	s.clientEnd = last
	s.req.headerSize = c.listSize
	defer s.mu.Unlock()

	s.done = true // until admitted, for stale references from its previous use
	if !s.req.parse() && !tooLarge {
		return c.refuse(b, id, codeProtocol)
	}

	c.grpcClient = c.grpcClient || s.req.grpc
	if last && s.req.length > 0 {
		return c.refuse(b, id, codeProtocol)
	}

	c.mu.Lock()
	late = c.goAwayStage == 2
	if !late {
		s.downWindow = c.initialWindow
		c.streams[id] = s
	}
	c.mu.Unlock()

	if late {
		return c.ignore(id)
	}

	s.done = false
	s.begin(b, route, tooLarge)
	return nil
}

// ignore drops a stream that the client opened before it received our GOAWAY.
// The GOAWAY makes the client retry it on another connection.
func (c *client) ignore(id uint32) *connError {
	c.mu.Lock()
	c.removeOpenStream(id)
	c.mu.Unlock()
	return c.countOverhead()
}

// endResponse frees the stream's slot as the response's last frame is queued,
// because the client may open another stream as soon as it reads that frame.
// s.mu and c.mu must be held.
func (c *client) endResponse(s *stream) {
	c.completed++
	if s.clientEnd || s.uploadAbandoned {
		c.removeStream(s.id)
	} else {
		c.linger(s)
	}
}

// abort resets a stream and frees its slot. c.mu must be held.
func (c *client) abort(id uint32, why code) {
	if !c.dead {
		c.out.buf = appendReset(c.out.buf, id, why)
	}
	c.removeOpenStream(id)
}

// removeOpenStream frees the slot of a stream on which the client may still send.
// c.mu must be held.
func (c *client) removeOpenStream(id uint32) {
	if len(c.resetIDs) < maxResetIDs {
		c.resetIDs = append(c.resetIDs, id)
	} else {
		c.resetUpTo = max(c.resetUpTo, c.resetIDs[c.resetNext%maxResetIDs])
		c.resetIDs[c.resetNext%maxResetIDs] = id
		c.resetNext++
	}
	c.removeStream(id)
}

func (c *client) resetStream(b *batch, id uint32, why code) {
	c.mu.Lock()
	c.abort(id, why)
	c.mu.Unlock()
	b.add(&c.conn)
}

// refuse resets a stream that was never admitted.
func (c *client) refuse(b *batch, id uint32, why code) *connError {
	c.resetStream(b, id, why)
	return c.countReset(b)
}

// maxResetIDs is how many reset streams are remembered individually. Late frames
// on any older stream are ignored too.
const maxResetIDs = 1024

// wasReset reports whether the client may not know yet that the stream was reset.
func (c *client) wasReset(id uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return id <= c.resetUpTo || slices.Contains(c.resetIDs, id)
}

func (c *client) trailers(b *batch, id uint32, last bool, fields []hpack.HeaderField) *connError {
	s := c.find(id)
	if s == nil {
		if c.wasReset(id) {
			c.stopLingering(id)
			return nil
		}
		return &connError{codeClosed, "HEADERS on a closed stream"}
	}

	s.mu.Lock()
	ended := s.clientEnd
	if !ended && last && validTrailers(fields) && (s.req.length < 0 || s.bodyReceived == s.req.length) {
		s.clientEnd = true
		s.req.trailers = append([]hpack.HeaderField(nil), fields...)
		s.req.screenTrailers(s.plan())
		s.mirror(nil)
		s.creditClient(b, 0, false)
		s.pumpUp(b)
		s.mu.Unlock()
		return nil
	}
	s.mu.Unlock()

	if ended {
		return c.streamError(b, s, id, codeClosed)
	}
	return c.streamError(b, s, id, codeProtocol)
}

func (c *client) data(b *batch, id uint32, last bool, data []byte, padding int) *connError {
	s := c.find(id)
	if s == nil {
		if !c.wasReset(id) {
			return &connError{codeClosed, "DATA on a closed stream"}
		}
		if last {
			c.endLingering(b, id)
		}
		return nil
	}

	s.mu.Lock()
	bad := codeNone
	s.bodyReceived += int64(len(data))
	if last && s.committed && s.bodyReceived < s.req.length {
		// The client has seen a response and abandoned the upload, as curl
		// does. The backend must not take the partial body as complete.
		s.uploadAbandoned = true
		last = false
	}

	switch {
	case s.clientEnd: // even if the response has just ended
		bad = codeClosed
	case s.done:
		s.mu.Unlock()
		return nil
	case s.upOutstanding+len(data)+padding > streamWindow(c.limits)+s.upExtra.size:
		bad = codeFlow
	case s.req.length >= 0 && (s.bodyReceived > s.req.length || (last && s.bodyReceived != s.req.length)):
		bad = codeProtocol
	}
	if bad != codeNone {
		s.mu.Unlock()
		return c.streamError(b, s, id, bad)
	}

	s.record.In += int64(len(data))
	s.upOutstanding += len(data) + padding
	s.clientEnd = last
	if s.plan().Exceeds(s.bodyReceived) {
		s.rejectBody(b)
		s.mu.Unlock()
		return nil
	}

	s.mirror(data)
	s.body.add(data, s.bodyLimit())
	s.creditClient(b, padding, false)
	s.pumpUp(b)
	s.mu.Unlock()
	return nil
}

func (c *client) reset(b *batch, id uint32, _ code) *connError {
	s := c.find(id)
	if s == nil {
		c.stopLingering(id)
		return c.spendCredit()
	}

	s.mu.Lock()
	early := s.resetTooEarly(time.Now())
	s.clientGone(b, clientLeft)
	s.mu.Unlock()

	if !early {
		return nil
	}
	return c.countReset(b)
}

// resetTooEarly reports whether a stream has no response yet and is too young for a
// legitimate cancellation. A short deadline lowers the threshold.
func (s *stream) resetTooEarly(now time.Time) bool {
	age := time.Second
	if s.req.timeout > 0 {
		age = min(age, max(s.req.timeout/2, sweepInterval))
	}
	return !s.committed && now.Sub(s.record.Began) < age
}

func (c *client) streamError(b *batch, s *stream, id uint32, why code) *connError {
	s.mu.Lock()
	c.resetStream(b, id, why)
	s.clientGone(b, "client broke the protocol")
	s.mu.Unlock()
	return c.countReset(b)
}

// cleanUp cleans up after the connection has closed.
func (c *client) cleanUp(err error) {
	var b batch
	for _, s := range c.markDead() {
		s.mu.Lock()
		s.clientGone(&b, clientLeft)
		s.mu.Unlock()
	}

	b.flush()
	if pin := c.pin.Load(); pin != nil {
		pin.End()
	}

	if _, ok := errors.AsType[*connError](err); ok {
		// Drain the client's input briefly. Closing with unread data would send
		// a TCP reset, and the client could lose the GOAWAY.
		c.socket.SetReadDeadline(time.Now().Add(c.withRTT(lingerTime)))
		io.CopyN(io.Discard, c.socket, 1<<20) //nolint:errcheck // It is closed anyway.
	}
}
