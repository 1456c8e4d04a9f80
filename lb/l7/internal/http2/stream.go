package http2

import (
	"strconv"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/net/http2/hpack"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// stream is a request and its response.
type stream struct {
	mu sync.Mutex
	streamState
	spareRelay *relay // from its previous use
}

// streamState holds the fields that are reset when a stream is reused.
type streamState struct {
	c  *client
	id uint32

	req request

	record      exchange.Record
	query       balance.Query
	redial      exchange.Redial
	timers      timers
	attempts    int      // retries taken from the budget
	refusals    int      // attempts that backends refused unprocessed
	forgiven    int      // refusals whose backends may be tried again
	lastFailure *failure // of the last attempt
	endpoint    *balance.Endpoint
	attempt     balance.Attempt
	watchNode   bool // the endpoint was not quarantined when chosen
	fresh       bool // a pooled HTTP/1 connection has turned out to be closed

	translated      bool // it has no router, and HTTP/1 backends
	expectsContinue bool // it is translated, and has not had 100 Continue yet

	route   *route   // nil without a router, and until its plan is complete
	awaited *awaited // set while the plan is incomplete

	// Request direction.
	clientEnd       bool // the client has ended the request
	uploadAbandoned bool // the client abandoned an incomplete body
	bodyReceived    int64
	body            requestBody
	upOutstanding   int // received bytes not yet returned to the client's window
	upOwed          int
	upExtra         uploadWindow
	up              *upstream
	upID            uint32
	upOffset        int64 // offset of the request in its connection's output
	upWindow        int64
	upEnd           bool
	waiting         *pool
	relay           *relay // replaces up for an HTTP/1 backend

	// Response direction.
	committed        bool // the response headers were forwarded
	downEnd          bool // the backend has ended the response
	truncated        bool // the client has a truncated gRPC message; also under c.mu
	done             bool
	outcome          balance.Outcome
	downWindow       int64
	down             blockBuffer
	downHead         []hpack.HeaderField // waiting to be sent
	downTrailers     []hpack.HeaderField
	largeHeaders     bool // downHead or downTrailers is large
	downOutstanding  int
	downOwed         int
	messages         messageTracker // gRPC framing of the backend's response
	extra            extraWindow
	responseLength   int64
	responseReceived int64

	stall stall // owned by the sweeper
}

// bytesOf returns a string's bytes without copying. They must not be modified.
func bytesOf(v string) []byte {
	if v == "" {
		return nil
	}
	return unsafe.Slice(unsafe.StringData(v), len(v))
}

// begin starts a new request. s.mu must be held, as for all the methods below.
func (s *stream) begin(b *batch, route *route, tooLarge bool) {
	c := s.c
	r := &s.record
	*r = exchange.Record{
		Protocol: s.req.Protocol(), Client: c.x, Port: c.x.Port, GRPC: -1, Began: time.Now(),
	}
	s.body.init()
	s.outcome = balance.Neutral
	var refusal *failure
	switch {
	case tooLarge:
		refusal = headersTooLarge
	case s.req.method == "CONNECT":
		refusal = connectRejected
	case route == nil:
	case s.req.routable():
		s.beginRouted(b, route)
		return
	default:
		refusal = badRequest
	}
	r.Port = c.x.PortOf(&s.req)
	if refusal == nil && r.Port.Route().App == lb.AppHTTP1 {
		refusal = s.beginTranslated()
	}

	c.env.Observer.Begin(r.Port, r.Protocol)
	s.query = c.x.Query(&s.req)
	s.prepare(r.Port.Route().Options.Timeout)
	if refusal != nil {
		s.fail(b, refusal)
		return
	}

	if c.x.Server == nil {
		s.req.addForwarded(c.address)
	}
	s.dispatch(b)
}

// prepare completes the query, and sets the deadline.
func (s *stream) prepare(timeout time.Duration) {
	s.record.Port.Arrived()
	s.query.Arrived = s.record.Began
	s.query.GRPC = s.req.grpc
	s.query.NoDeadline = s.req.grpc && s.req.timeout == 0
	s.req.hash(&s.query, s.record.Port)
	s.pin()
	if d := shorter(s.req.timeout, timeout); d > 0 {
		s.timers.deadline = s.record.Began.Add(d)
	}
}

// dispatch chooses a backend and sends the request as far as it has arrived.
func (s *stream) dispatch(b *batch) {
	for {
		e, err := s.redial.Pick(s.record.Port, &s.query)
		if err != nil {
			if s.refusals > s.forgiven && s.forgiven < maxForgivenRefusals {
				s.forgiven = s.refusals
				s.query.Tried = s.query.Tried[:0]
				continue
			}
			f := s.lastFailure
			if err == balance.ErrForbidden {
				f = forbidden
			}
			if f == nil {
				f = noBackend
			}
			s.fail(b, f)
			return
		}

		s.endpoint = e
		s.record.Endpoint = e
		s.watchNode = !e.Target().Quarantined
		s.outcome = balance.Neutral
		s.attempt.Start(e, &s.query)
		s.timers.beginAttempt(s.record.Port, s.route)
		if s.translated || s.plan().Speaks(lb.AppHTTP1) {
			s.startRelay(e)
			return
		}
		if s.poolFor(e).acquire(b, s) {
			return
		}
		s.endAttempt(b, balance.Neutral)
		s.lastFailure = overflow
	}
}

// endAttempt abandons the attempt. The caller must end the backend's stream first.
func (s *stream) endAttempt(b *batch, o balance.Outcome) {
	if s.endpoint != nil {
		s.attempt.End(o)
		s.query.Tried = append(s.query.Tried, s.endpoint)
		s.endpoint = nil
	}

	s.c.mu.Lock()
	s.extra.release(s.c)
	s.c.mu.Unlock()
	s.up = nil
	s.upID = 0
	s.body.sent = 0
	s.upEnd = false
	s.upWindow = 0
	s.down.clear()
	s.downEnd = false
	s.downOutstanding = 0
	s.downOwed = 0
	s.responseReceived = 0
	s.responseLength = -1
	s.extra.updated = 0
	s.record.GRPC = -1
}

// resetUpstream ends the backend's stream, if there is one.
func (s *stream) resetUpstream(b *batch, why code) {
	if s.relay != nil {
		s.relay.stop()
	}
	if s.waiting != nil {
		s.waiting.dequeue(s)
		s.waiting = nil
	}
	if u := s.up; u != nil && s.upID != 0 {
		id := s.upID
		s.releaseUpstream(b)
		u.queueControlFrame(b, func(o []byte) []byte { return appendReset(o, id, why) })
	}
}

// releaseUpstream frees the backend's stream slot.
func (s *stream) releaseUpstream(b *batch) {
	if s.up != nil && s.upID != 0 {
		s.up.release(b, s.upID)
		s.upID = 0
	}
}

// pumpUp sends the backend as much of the request as flow control allows.
func (s *stream) pumpUp(b *batch) {
	if s.awaited != nil {
		s.awaited.wake()
	}

	if s.relay != nil {
		s.relay.progress.Broadcast()
		return
	}
	if s.up == nil || s.upID == 0 || s.upEnd {
		return
	}

	for s.sendUp(b) {
	}
	if s.upEnd && s.downEnd {
		s.releaseUpstream(b)
	}
}

// sendUp sends the next part of the request, and reports whether another one
// can follow at once.
func (s *stream) sendUp(b *batch) (more bool) {
	u := s.up
	rest := s.body.unsent()
	backlog := s.body.backlog != nil
	ends := s.clientEnd && !backlog

	u.mu.Lock()
	n := u.sendData(s, s.upID, rest, &s.upWindow, ends && s.req.trailers == nil)
	if ends && n == len(rest) {
		s.upEnd = true
		if s.req.trailers != nil {
			u.sendHeaders(s.upID, s.req.trailers, true)
		} else if n == 0 {
			u.out.buf = appendHead(u.out.buf, 0, frameData, flagEndStream, s.upID)
		}
	}
	u.mu.Unlock()

	b.add(&u.conn)
	if n > 0 {
		u.acks.Sent()
		s.timers.lastProgress = time.Now()
		s.body.advance(n)
		s.creditClient(b, n, true)
	}
	return backlog && n == len(rest)
}

// creditClient returns n bytes to the client's window, once enough have accumulated
// for a WINDOW_UPDATE. Only forwarded bytes can grow the window; padding cannot.
func (s *stream) creditClient(b *batch, n int, forwarded bool) {
	if s.clientEnd {
		if s.body.backlog == nil {
			s.upExtra.release(s.c) // The response may take much longer.
		}
		return
	}

	base := streamWindow(s.c.limits)
	now := time.Duration(0)
	if forwarded {
		now = s.timers.lastProgress.Sub(s.record.Began)
		if s.upExtra.updated == 0 {
			s.upExtra.updated = now
		}
	}

	// Bytes sent in an earlier attempt were already returned.
	s.upOwed += min(n, s.upOutstanding-s.upOwed)
	if !s.upExtra.updateDue(base, s.upOwed) {
		return
	}

	owed := s.upOwed
	s.upOutstanding -= owed
	s.upOwed = 0
	if forwarded {
		rtt := time.Duration(s.c.rtt.Load())
		want := s.upExtra.target(base, rtt, now)
		if s.req.length >= 0 {
			want = int(min(int64(want), max(s.req.length-s.bodyReceived, int64(s.upExtra.size))))
		}
		owed += s.upExtra.resize(s.c, rtt, want, owed)
	}

	if owed > 0 {
		s.c.queueControlFrame(b, func(o []byte) []byte { return appendWindow(o, s.id, owed) })
	}
}

// pumpDown sends the client the buffered response and then data, as far as flow
// control allows. It buffers the rest.
func (s *stream) pumpDown(b *batch, data []byte) {
	if s.done || !s.committed {
		return
	}

	c := s.c
	sent := 0
	last := s.downEnd && s.downTrailers == nil

	c.mu.Lock()
	alone := s.downHead != nil && last && s.down.size+len(data) == 0
	switch {
	case s.downHead == nil:
	case c.sendHeadersOrWait(s, s.downHead, alone):
		s.downHead = nil
	default:
		s.down.add(data)
		c.mu.Unlock()
		return
	}
	if s.down.size == 0 {
		sent = c.sendData(s, s.id, data, &s.downWindow, last)
		data = data[sent:]
	}

	s.down.add(data)
	for s.down.size > 0 {
		part := s.down.first()
		n := c.sendData(s, s.id, part, &s.downWindow, last && len(part) == s.down.size)
		s.down.drop(n)
		sent += n
		if n < len(part) {
			break
		}
	}

	finished := s.down.size == 0 && s.downEnd
	if finished && s.truncated && c.closeIfAllTruncated() {
		c.removeOpenStream(s.id)
	} else if finished {
		if s.downTrailers != nil {
			finished = c.sendHeadersOrWait(s, s.downTrailers, true)
		} else if sent == 0 && !alone {
			c.out.buf = appendHead(c.out.buf, 0, frameData, flagEndStream, s.id)
		}
		if finished {
			c.endResponse(s)
		}
	}
	c.mu.Unlock()

	b.add(&c.conn)
	s.record.Out += int64(sent)
	if finished {
		s.completeResponse(b)
	} else if sent > 0 {
		s.timers.lastProgress = time.Now()
		if s.extra.updated == 0 {
			s.extra.updated = s.timers.lastProgress.Sub(s.record.Began)
		}
		s.creditBackend(b, s.consumed(sent))
	}
}

func (s *stream) creditBackend(b *batch, n int) {
	if s.relay != nil {
		s.relay.progress.Broadcast()
	}

	if s.downEnd || s.up == nil || s.upID == 0 {
		return
	}

	s.downOwed += n
	if !s.extra.updateDue(streamWindow(s.c.limits), s.downOwed) {
		return
	}

	owed := s.downOwed
	id := s.upID
	s.downOutstanding -= owed
	s.downOwed = 0
	rtt := time.Duration(s.up.rtt.Load())
	want := s.extra.target(streamWindow(s.c.limits), rtt, s.timers.lastProgress.Sub(s.record.Began))
	owed += s.extra.resize(s.c, rtt, want, owed, s.responseReceived > 0)
	if owed > 0 {
		s.up.queueControlFrame(b, func(o []byte) []byte { return appendWindow(o, id, owed) })
	}
}

// completeResponse is called when the end of the response has been queued.
func (s *stream) completeResponse(b *batch) {
	s.resetUpstream(b, codeCancel)
	s.finish(b)
}

// finish records the request and releases its resources.
func (s *stream) finish(b *batch) {
	if s.done {
		return
	}

	s.done = true
	c := s.c
	c.mu.Lock()
	s.extra.release(c)
	c.removeStream(s.id)
	leave := c.goAwayStage == 2 && len(c.streams) == 0
	if leave {
		c.closing = true
	}
	c.mu.Unlock()

	if leave {
		b.add(&c.conn)
	}

	s.attempt.End(s.outcome)
	r := &s.record
	if s.awaited != nil {
		s.awaited.cancel()
		c.env.Observer.Begin(r.Port, r.Protocol)
	}

	r.Took = time.Since(r.Began)
	s.noteWait()
	r.Method, r.Path, r.Host, r.TraceParent = s.req.Method(), s.req.Path(), s.req.Host(), bytesOf(s.req.trace)
	c.env.Observer.End(r)
	s.down.clear()
	s.body.release()
	s.upExtra.release(c)
	s.req.fields = nil
	if s.route != nil {
		s.route.release()
		s.route = nil
		s.query.Request = nil
	}
}

// noteWait makes the record say what the client's departure has meant.
func (s *stream) noteWait() {
	r := &s.record
	wait := s.attempt.Wait()

	// A deadline is how some clients leave. The server knows it too, and may notice it first.
	expired := s.req.timeout > 0 && r.GRPC == timedOut.grpc && (r.Local == "" || r.Took >= s.req.timeout)
	if expired && wait.IsHarmless() {
		r.Local = clientLeft
	}
	r.NoteWait(wait)
}

// clientLeft is the reason of a stream that its client has canceled.
const clientLeft = "client gone"

// clientGone ends a stream that its client has abandoned.
func (s *stream) clientGone(b *batch, why string) {
	if s.done {
		return
	}

	ending := exchange.ClientGone
	switch {
	case s.truncated && s.record.Local == "":
		// Its backend was lost first, and another of that backend's streams
		// closed the connection.
		ending = exchange.Lost
		why = connectionLost.text
		s.record.GRPC = connectionLost.grpc
	case why != clientLeft:
		ending = exchange.ClientStalled // The proxy has ended it for the client's behavior.
	}
	if s.endpoint != nil && !s.downEnd {
		s.outcome = s.judge(ending).Outcome
	}
	s.record.Local = why

	// A gRPC stream on which the client has sent nothing is owed nothing.
	unused := why == clientLeft && s.req.grpc && !s.clientEnd && s.bodyReceived == 0 && s.upID != 0
	s.resetUpstream(b, codeCancel)
	switch {
	case s.committed:
	case unused:
		s.record.Status = exchange.StatusLeft
	default:
		s.record.Status = 0
	}
	s.finish(b)
}

// fail sends a proxy-generated response, or aborts a response that has started.
func (s *stream) fail(b *batch, f *failure) { s.respond(b, f, s.plan().ErrorBody(f.status, f.text)) }

// respond is fail with a given body.
func (s *stream) respond(b *batch, f *failure, body []byte) {
	if s.done {
		return
	}

	s.resetUpstream(b, codeCancel)
	c := s.c
	s.record.Local = f.text
	switch {
	case s.committed && s.req.grpc:
		s.record.GRPC = f.grpc
		s.truncateResponse()
		if s.truncated && f.reset != codeInternal {
			c.resetStream(b, s.id, f.reset)
			s.finish(b)
			return
		}
		s.downTrailers = []hpack.HeaderField{
			{Name: "grpc-status", Value: strconv.Itoa(f.grpc)}, {Name: "grpc-message", Value: f.text},
		}
		s.downEnd = true
		s.pumpDown(b, nil)
		return
	case s.committed:
		c.resetStream(b, s.id, f.reset)
		s.finish(b)
		return
	}
	fields := f.fields(s.req.grpc, s.plan().ResponseEdits(), body)
	if exchange.IsDenial(f.text) {
		fields = append(fields, hpack.HeaderField{Name: exchange.DenialHeader, Value: exchange.DenialValue})
	}
	s.record.Status = f.status
	if s.req.grpc {
		s.record.Status = 200
		s.record.GRPC = f.grpc
	}

	s.down.clear()
	s.committed = true
	s.downEnd = true
	s.downTrailers = nil
	last := s.req.grpc || s.req.method == "HEAD" || len(body) == 0

	c.mu.Lock()
	c.sendHeaders(s.id, fields, last)
	if last {
		c.endResponse(s)
	}
	c.mu.Unlock()

	b.add(&c.conn)
	if last {
		s.completeResponse(b)
	} else {
		s.pumpDown(b, body)
	}
}
