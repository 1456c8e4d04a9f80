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

// conn is a client's connection. It is small, for there are many that do nothing.
type conn struct {
	link
	watch
	ctx    context.Context
	env    *exchange.Env
	client *exchange.Client
	step   func(uintptr) bool
	fd     uintptr // in step, else noFD

	x       *transfer // what is there of a request; nil between requests
	fresh   bool      // x has bytes that were not looked at
	partial bool      // the request's body is not there as a whole: it is served outside of step
	idle    bool      // no request is there, and none is waited for here
	closing bool      // the connection ends
	cutting bool      // at once, and so that nothing is taken for complete
}

// serve the connection to its end, or until it is idle.
func (c *conn) serve() (idle bool) {
	if len(c.client.Read) > 0 {
		c.x = c.begin()
		c.x.in = c.x.in.add(c.client.Read)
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
			if err != nil && c.timedOut() && c.x != nil && c.x.in.len() > 0 {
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

// readable is called when there may be something to read. It returns true when the connection ends or the request can't be served within.
func (c *conn) readable(fd uintptr) bool {
	c.idle, c.fd = false, fd
	defer func() { c.fd = noFD }()
	dry := false // The last read has found less than it could take.
	for {
		if c.fresh {
			c.fresh = false
			c.handle()
			if c.closing || c.partial {
				return true
			}
			if dry && c.x.in.len() == 0 && !c.x.waited && !c.Buffered() {
				return c.await() // Whoever waits looks again after a Pause.
			}
			continue
		}
		if c.x == nil {
			c.x = c.begin()
		}
		x := c.x
		n, err := c.tryRead(fd, x.in.space())
		switch {
		case err == errAgain && x.waited:
			c.fresh = true // The rest of the body is not there yet.
			continue
		case err == errAgain:
			return c.await()
		case err != nil:
			return true
		}
		if x.in.len() == 0 {
			x.record.Began = time.Now()
		}
		dry = n < len(x.in.space())
		x.in.w += n
		c.fresh = true
	}
}

// write to the client.
func (c *conn) write(p []byte) (int, error) {
	fd := c.fd
	if c.timedOut() || c.ended.Load() {
		fd = noFD // It is Go's poller that refuses then.
	}
	return c.writeAt(fd, p)
}

// await the client's next bytes, with a deadline and, between requests, without a buffer. It returns true if they are not to be waited for here.
func (c *conn) await() bool {
	limits := &c.env.Limits
	if c.x.in.len() > 0 {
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

// handle looks at what is there, and serves the request if its head is complete.
func (c *conn) handle() {
	x := c.x
	limits := &c.env.Limits
	b := x.in.bytes()
	end, p := findHead(b, x.seen)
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
		x.seen = len(b)
		if len(x.in.space()) == 0 {
			x.in = x.in.grown(2 * len(b))
		}
		return
	default:
		p = x.req.parseRequest(b[:end], limits.HeaderFields)
	}
	if p != nil {
		c.refuse(p)
		return
	}
	x.coding = chunked{}
	n := len(b) - end
	switch h := &x.req; {
	case h.chunked:
		if n, p = x.coding.feed(b[end:]); p != nil {
			c.refuse(p)
			return
		}
		x.whole = x.coding.done()
	default:
		length := max(h.length, 0)
		n = int(min(int64(n), length))
		x.whole = int64(n) == length
		// A short body is mostly on its way already.
		if !x.whole && !x.waited && !h.expects && int64(end)+length <= bodyBuffer {
			x.waited = true
			x.in = x.in.grown(end + int(length))
			return
		}
	}
	x.waited = false
	x.taken = end + n
	if !x.whole || x.asksUpgrade() {
		c.partial = true // Somebody else reads from the client meanwhile, which can't be within a read.
		return
	}
	c.exchange()
}

func (c *conn) observe(r *exchange.Record) {
	r.Took = time.Since(r.Began)
	c.env.Observer.End(r)
}

// refuse what is no request, or takes too long to become one.
func (c *conn) refuse(p *problem) {
	x := c.x
	c.env.Observer.Begin(c.client.Port, exchange.HTTP1)
	x.record.Protocol, x.record.Client, x.record.Port, x.record.GRPC = exchange.HTTP1, c.client, c.client.Port, -1
	c.closing = true
	x.local(p.status, p.text)
	c.observe(&x.record)
}

// leaving: the connection ends with the next answer.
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
		// Backends that have come to speak HTTP/2 alone are for another engine.
		return c.ended.Load() || c.client.Port.Route().App == lb.AppHTTP2
	}
}

const (
	// lingerTime is how long a client may go on sending after its last answer, and
	// lingerPause how long it may do nothing before it closes. They are nginx's. To close
	// while it sends would take the answer from it.
	lingerTime  = 30 * time.Second
	lingerPause = 5 * time.Second
)

// linger until the client has closed, too. What it still sends is thrown away.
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

// readUntil bounds reading from the client, unless the proxy ends.
func (c *conn) readUntil(at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended.Load() {
		c.conn.SetReadDeadline(at)
	}
}

// cutOff ends the client's connection so that nothing is taken for complete. It is closed later: a socket can't be within a read of it.
func (c *conn) cutOff() {
	c.closing, c.cutting = true, true
	c.hard()
}

// failure is why a request has no backend's answer.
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
