package http1

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// conn is a client's connection. It is kept small, because many are idle.
type conn struct {
	link
	watch
	ctx    context.Context
	env    *exchange.Env
	client *exchange.Client
	step   func(uintptr) bool
	fd     uintptr // valid during step, and otherwise noFD

	x       *transfer // the current request; nil between requests
	fresh   bool      // x has unparsed bytes
	partial bool      // the body is incomplete, so the request is served outside step
	idle    bool      // no request is pending, and this goroutine will not wait for one
	closing bool      // close after this request
	cutting bool      // close immediately, with a reset
}

// serve serves the connection until it ends or is idle.
func (c *conn) serve() (idle bool) {
	if len(c.client.Read) > 0 {
		c.x = c.begin()
		c.x.req.in = c.x.req.in.add(c.client.Read)
		c.client.Read = nil
		c.x.record.Began = time.Now()
		c.fresh = true
	}
	for {
		err := c.loop(c.step)
		if c.idle && (err == nil || c.timedOut()) && !c.ended.Load() {
			c.arm(time.Time{}, boundClient)
			return true
		}
		if c.partial {
			c.partial = false
			c.exchange()
		} else {
			if err != nil && c.timedOut() && c.x != nil && c.x.req.in.len() > 0 {
				c.refuse(&problem{http.StatusRequestTimeout, "header timeout"})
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
	if c.closing && !c.cutting {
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
	c.idle, c.fd = false, fd
	defer func() { c.fd = noFD }()
	dry := false // The last read was short.
	for {
		if c.fresh {
			c.fresh = false
			c.handle()
			if c.closing || c.partial {
				return true
			}
			if dry && c.x.req.in.len() == 0 && !c.x.req.waited && !c.Buffered() {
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
			c.fresh = true // The rest of the body is not there yet.
			continue
		case err == errAgain:
			return c.await()
		case err != nil:
			return true
		}
		if x.req.in.len() == 0 {
			x.record.Began = time.Now()
		}
		dry = n < len(x.req.in.space())
		x.req.in.w += n
		c.fresh = true
	}
}

// write writes to the client.
func (c *conn) write(p []byte) (int, error) {
	fd := c.fd
	if c.timedOut() || c.ended.Load() {
		fd = noFD // Go's poller then returns the deadline error.
	}
	return c.writeAt(fd, p)
}

// await sets the deadline for the client's next bytes and, between requests,
// releases the buffer. It returns true if this goroutine should not wait for them.
func (c *conn) await() bool {
	limits := &c.env.Limits
	if c.x.req.in.len() > 0 {
		c.arm(after(c.x.record.Began, limits.HeaderTimeout), boundClient)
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
	c.arm(after(time.Now(), wait), boundClient)
	return false
}

// handle parses the buffered bytes, and serves the request if its headers are
// complete.
func (c *conn) handle() {
	x := c.x
	limits := &c.env.Limits
	b := x.req.in.bytes()
	end, p := findHead(b, x.req.seen)
	if len(b) >= 4 && end == 4 && b[0] == '\r' {
		p = badLine
	}
	tooLarge := limits.HeaderBytes > 0 && (end > limits.HeaderBytes || end == 0 && len(b) >= limits.HeaderBytes)
	switch {
	case p != nil:
	case tooLarge && bytes.IndexByte(b[:min(limits.HeaderBytes, len(b))], '\n') < 0:
		p = longTarget
	case tooLarge:
		p = largeHead
	case end == 0:
		x.req.seen = len(b)
		if len(x.req.in.space()) == 0 {
			x.req.in = x.req.in.grown(2 * len(b))
		}
		return
	default:
		p = x.req.parseRequest(b[:end], limits.HeaderFields)
	}
	if p != nil {
		c.refuse(p)
		return
	}
	x.req.coding = chunked{}
	n := len(b) - end
	switch h := &x.req; {
	case h.chunked:
		if n, p = x.req.coding.feed(b[end:]); p != nil {
			c.refuse(p)
			return
		}
		x.req.whole = x.req.coding.done()
	default:
		length := max(h.length, 0)
		n = int(min(int64(n), length))
		x.req.whole = int64(n) == length
		// A short body is usually already in transit.
		if !x.req.whole && !x.req.waited && !h.expects && int64(end)+length <= bodyBuffer {
			x.req.waited = true
			x.req.in = x.req.in.grown(end + int(length))
			return
		}
	}
	x.req.waited = false
	x.req.taken = end + n
	if !x.req.whole || x.req.asksUpgrade() {
		c.partial = true // Another goroutine will read from the client, which is impossible inside a read callback.
		return
	}
	c.exchange()
}

func (c *conn) observe(r *exchange.Record) {
	r.Took = time.Since(r.Began)
	c.env.Observer.End(r)
}

// refuse rejects a request whose headers are malformed or too slow.
func (c *conn) refuse(p *problem) {
	x := c.x
	c.env.Observer.Begin(c.client.Port, exchange.HTTP1)
	x.record.Protocol, x.record.Client, x.record.Port, x.record.GRPC = exchange.HTTP1, c.client, c.client.Port, -1
	c.closing = true
	x.local(p.status, p.text)
	c.observe(&x.record)
}

// leaving reports whether the connection should close after the next response.
func (c *conn) leaving() bool {
	select {
	case <-c.env.Draining:
		return true
	default:
	}
	if c.client.Router != nil {
		return c.ended.Load()
	}
	select {
	case <-c.client.Port.Gone():
		return true
	default:
		// HTTP/2-only backends need another engine.
		return c.ended.Load() || c.client.Port.Route().App == lb.AppHTTP2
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
	c.deadline.Store(unbounded)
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

// cutOff makes the client's connection end with a reset, so that a partial
// response does not look complete. The close comes later, because a socket
// cannot be closed in its own read callback.
func (c *conn) cutOff() {
	c.closing, c.cutting = true, true
	c.hard()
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
	malformed     = &failure{http.StatusBadGateway, "malformed answer"}
	bodyTooLate   = &failure{http.StatusRequestTimeout, "body timeout"}
	tooLate       = &failure{http.StatusGatewayTimeout, "timeout"}
)

func failureOf(err error) *failure {
	var p *problem
	if errors.As(err, &p) {
		return malformed
	}
	return closedEarly
}
