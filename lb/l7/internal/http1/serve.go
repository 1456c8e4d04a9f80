package http1

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"causeway/lb/l7/exchange"
)

// conn is a client's connection. It is kept small, because many are idle.
type conn struct {
	link
	watchdog
	ctx    context.Context
	env    *exchange.Env
	client *exchange.Client
	step   func(uintptr) bool
	fd     uintptr // valid during step, and otherwise noFD

	x        *transfer // the current request; nil between requests
	unparsed bool      // x has unparsed bytes
	partial  bool      // the body is incomplete, so the request is served outside step
	idle     bool      // no request is pending, and this goroutine will not wait for one
	closing  bool      // close after this request
	aborting bool      // close immediately, with a reset
}

// serve serves the connection until it ends or is idle.
func (c *conn) serve() (idle bool) {
	if len(c.client.Read) > 0 {
		c.x = c.begin()
		c.x.req.in = c.x.req.in.add(c.client.Read)
		c.client.Read = nil
		c.x.record.Began = time.Now()
		c.unparsed = true
	}

	for {
		err := c.loop(c.step)
		if c.idle && (err == nil || c.timedOut()) && !c.ended.Load() {
			c.arm(time.Time{}, scopeClient)
			return true
		}
		if c.partial {
			c.partial = false
			c.exchange()
		} else {
			if err != nil && c.timedOut() && c.x != nil && c.x.req.in.len() > 0 {
				c.reject(&protocolError{http.StatusRequestTimeout, "header timeout"})
			}
			break
		}
		if c.closing {
			break
		}
	}

	if pin := c.client.Pin(); pin != nil {
		pin.End()
	}
	if c.closing && !c.aborting {
		c.linger()
	}

	c.conn.Close()
	if c.x != nil {
		c.x.release()
		c.x = nil
	}
	return false
}

// readable is the read callback. It returns true when the connection ends or
// the request must be served outside the callback.
func (c *conn) readable(fd uintptr) bool {
	c.idle = false
	c.fd = fd
	defer func() { c.fd = noFD }()
	shortRead := false // The last read was short.
	for {
		if c.unparsed {
			c.unparsed = false
			c.handle()
			if c.closing || c.partial {
				return true
			}
			if shortRead && c.x.req.in.len() == 0 && !c.x.req.waited && !c.Buffered() {
				return c.await() // The wait reads again after a Pause, so EOF is not missed.
			}
			continue
		}

		if c.x == nil {
			c.x = c.begin()
		}

		x := c.x
		n, err := c.tryRead(fd, x.req.in.space())
		switch {
		case err == errAgain && x.req.waited:
			c.unparsed = true // The rest of the body is not there yet.
			continue
		case err == errAgain:
			return c.await()
		case err != nil:
			return true
		}
		if x.req.in.len() == 0 {
			x.record.Began = time.Now()
		}

		shortRead = n < len(x.req.in.space())
		x.req.in.w += n
		c.unparsed = true
	}
}

// write writes to the client.
func (c *conn) write(p []byte) (int, error) {
	fd := c.fd
	if c.timedOut() || c.ended.Load() {
		fd = noFD // Go's poller then returns the deadline error.
	}
	if x := c.x; x != nil && (x.toHTTP2 || x.probed) {
		return x.probe.write(&c.link, fd, p, x.record.Status != 0)
	}
	return c.writeAt(fd, p)
}

// await sets the deadline for the client's next bytes and, between requests,
// releases the buffer. It returns true if this goroutine should not wait for them.
func (c *conn) await() bool {
	limits := &c.env.Limits
	if c.x.req.in.len() > 0 {
		c.arm(after(c.x.record.Began, limits.HeaderTimeout), scopeClient)
		return false
	}

	c.x.release()
	c.x = nil
	wait := limits.IdleTimeout
	if c.Raw != nil && (wait <= 0 || wait > exchange.Pause) {
		c.idle = true
		if !c.client.Busy {
			return true
		}
		wait = exchange.Pause
	}
	c.arm(after(time.Now(), wait), scopeClient)
	return false
}

// handle parses the buffered bytes, and serves the request if its headers are
// complete.
func (c *conn) handle() {
	x := c.x
	limits := &c.env.Limits
	b := x.req.in.bytes()
	end, p := findHead(b, x.req.scanned)
	if len(b) >= 4 && end == 4 && b[0] == '\r' {
		p = badLine
	}

	tooLarge := limits.HeaderBytes > 0 &&
		(end > limits.HeaderBytes || (end == 0 && len(b) >= limits.HeaderBytes))
	switch {
	case p != nil:

	// It is rejected below.
	case tooLarge && bytes.IndexByte(b[:min(limits.HeaderBytes, len(b))], '\n') < 0:
		// Not even the request line fits.
		p = targetTooLong
	case tooLarge:
		p = headersTooLarge
	case end == 0:
		// The headers are incomplete. The next scan resumes here.
		x.req.scanned = len(b)
		if len(x.req.in.space()) == 0 {
			x.req.in = x.req.in.grown(2 * len(b))
		}
		return
	default:
		p = x.req.parseRequest(b[:end], limits.HeaderFields)
	}
	if p != nil {
		c.reject(p)
		return
	}

	// Find how much of the buffer is this request's body. The next request may follow
	// it.
	x.req.coding = chunked{}
	n := len(b) - end
	switch h := &x.req; {
	case h.chunked:
		n, p = x.req.coding.feed(b[end:])
		if p != nil {
			c.reject(p)
			return
		}
		x.req.complete = x.req.coding.done()
	default:
		length := max(h.length, 0)
		n = int(min(int64(n), length))
		x.req.complete = int64(n) == length
		// A short body is usually already in transit.
		if !x.req.complete && !x.req.waited && !h.expects && int64(end)+length <= bodyBuffer {
			x.req.waited = true
			x.req.in = x.req.in.grown(end + int(length))
			return
		}
	}
	x.req.waited = false
	x.req.taken = end + n
	if !x.req.complete || x.req.forwardsUpgrade() {
		// Another goroutine will read from the client, which is impossible inside
		// a read callback.
		c.partial = true
		return
	}
	c.exchange()
}

func (c *conn) observe(r *exchange.Record) {
	r.Took = time.Since(r.Began)
	c.env.Observer.End(r)
}

// reject rejects a request whose headers are malformed or too slow.
func (c *conn) reject(p *protocolError) {
	x := c.x
	c.env.Observer.Begin(c.client.Port, exchange.HTTP1)
	x.record.Protocol = exchange.HTTP1
	x.record.Client = c.client
	x.record.Port = c.client.Port
	x.record.GRPC = -1
	c.closing = true
	x.fail(p.status, p.text)
	c.observe(&x.record)
}

// shouldClose reports whether the connection should close after the next response.
func (c *conn) shouldClose() bool {
	select {
	case <-c.env.Draining:
		return true
	default:
	}
	if c.client.Port.Route().Draining {
		return true
	}
	if c.client.Router != nil {
		return c.ended.Load()
	}

	select {
	case <-c.client.Port.Gone():
		return true
	default:
		return c.ended.Load()
	}
}

const (
	// lingerTime is how long a client may keep sending after its last response,
	// and lingerPause how long it may be silent before closing. The values are
	// nginx's. Closing while the client sends would cause a reset, which can
	// discard the response.
	lingerTime  = 30 * time.Second
	lingerPause = 5 * time.Second
)

// linger discards input until the client closes too.
func (c *conn) linger() {
	if c.Raw == nil || c.ended.Load() || !c.closeWrite() {
		return
	}

	c.deadline.Store(noDeadline)
	end := time.Now().Add(lingerTime)
	c.readUntil(sooner(end, time.Now().Add(lingerPause)))
	c.loop(func(fd uintptr) bool {
		b := takeBuffer(bodyBuffer)
		defer b.release()
		for time.Now().Before(end) {
			switch _, err := c.tryRead(fd, b.b); {
			case err == errAgain:
				c.readUntil(sooner(end, time.Now().Add(lingerPause)))
				return false
			case err != nil:
				return true
			}
		}
		return true
	})
}

// readUntil sets the client's read deadline, unless the proxy is stopping.
func (c *conn) readUntil(at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended.Load() {
		c.conn.SetReadDeadline(at)
	}
}

// abort makes the client's connection end with a reset, so that a partial
// response does not look complete. The close comes later, because a socket
// cannot be closed in its own read callback.
func (c *conn) abort() {
	c.closing = true
	c.aborting = true
	c.resetOnClose()
}

// failure is the reason why a request got no response from a backend.
type failure struct {
	status int
	text   string
}

var (
	noBackend     = &failure{http.StatusServiceUnavailable, "no backend"}
	forbidden     = &failure{http.StatusForbidden, "denied by policy"}
	overflow      = &failure{http.StatusServiceUnavailable, "overflow"}
	connectFailed = &failure{http.StatusServiceUnavailable, "connect failed"}
	tlsFailed     = &failure{http.StatusServiceUnavailable, exchange.ErrHandshake.Error()}
	streamRefused = &failure{http.StatusServiceUnavailable, "backend refused"}
	closedEarly   = &failure{http.StatusBadGateway, "backend closed early"}
	renegotiation = &failure{http.StatusBadGateway, exchange.RenegotiationFailed}
	malformed     = &failure{http.StatusBadGateway, "malformed answer"}
	bodyTimedOut  = &failure{http.StatusRequestTimeout, exchange.BodyTimeout}
	timedOut      = &failure{http.StatusGatewayTimeout, "timeout"}
	nodeLost      = &failure{http.StatusBadGateway, "backend's node lost"}
)

// failures has the response for each reason that leaves a client to respond to.
var failures = map[exchange.Reason]*failure{
	exchange.ReasonConnectFailed:   connectFailed,
	exchange.ReasonHandshakeFailed: tlsFailed,
	exchange.ReasonOverflow:        overflow,
	exchange.ReasonRefused:         streamRefused,
	exchange.ReasonNotRenegotiated: renegotiation,
	exchange.ReasonLost:            closedEarly,
	exchange.ReasonMalformed:       malformed,
	exchange.ReasonNodeLost:        nodeLost,
	exchange.ReasonTimeout:         timedOut,
	exchange.ReasonClientStalled:   bodyTimedOut,
}
