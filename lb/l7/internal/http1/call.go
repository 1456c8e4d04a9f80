package http1

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// Call is one request to an HTTP/1 backend on behalf of the HTTP/2 engine. It uses
// this engine's pools and parser. The caller enforces timeouts, by setting a
// deadline on Conn. One goroutine calls the methods, and Close last.
type Call struct {
	c conn // only the fields that a transfer needs
	x transfer
	u *upstream
	e *balance.Endpoint

	interimSince time.Time // when the current second of 1xx responses began
	interimCount int

	part    []byte // of the body, not yet returned
	body    *buffer
	readErr error
	read    func(uintptr) bool
}

var calls = sync.Pool{New: func() any {
	c := new(Call)
	c.read = c.readBody
	return c
}}

// Destination is where a [Call] goes.
type Destination struct {
	Endpoint *balance.Endpoint
	TLS      *tls.Config   // nil: plaintext
	Pin      *exchange.Pin // nil: a shared connection
	Fresh    bool          // a new connection
}

// Connect takes a pooled connection, or opens one.
func Connect(
	ctx context.Context, env *exchange.Env, client *exchange.Client, to Destination,
) (*Call, error) {
	d := dialer{ctx: ctx, env: env, client: client, tls: to.TLS}
	u, err := d.acquire(to.Endpoint, to.Pin, to.Fresh, time.Now().Add(maxConnectionWait))
	if err != nil {
		return nil, err
	}
	return newCall(env, to.Endpoint, u), nil
}

// Reuse is the part of Connect that needs no context. It returns nil unless a
// shared connection is idle.
func Reuse(env *exchange.Env, client *exchange.Client, to Destination) *Call {
	if to.Fresh || to.Pin != nil {
		return nil
	}

	p := poolOf(to.Endpoint)
	p.mu.Lock()
	u := p.takeIdle(poolKey{client.Toward(to.Endpoint.Port()).Tag(), to.TLS})
	p.mu.Unlock()

	switch {
	case u == nil:
		return nil
	case u.expired():
		u.close()
		return nil
	}
	return newCall(env, to.Endpoint, u)
}

func newCall(env *exchange.Env, e *balance.Endpoint, u *upstream) *Call {
	c := calls.Get().(*Call)
	c.c.env, c.x.c, c.u, c.e = env, &c.c, u, e
	return c
}

// Conn returns the connection, for writing the rest of the request.
func (c *Call) Conn() net.Conn { return c.u.conn }

// Ask sends the start of a request, calls sent, and reads the first response's
// headers. head means that the method is HEAD.
func (c *Call) Ask(request []byte, head bool, sent func()) error {
	// The request counts as HTTP/1.0, which has the chunked framing removed.
	c.x.afterSend = sent
	if head {
		c.x.req.method = []byte(http.MethodHead)
	}
	return c.begin(c.u.roundTrip(&c.x, request))
}

// Next reads the headers of the response that follows a 1xx.
func (c *Call) Next() error {
	if now := time.Now(); now.Sub(c.interimSince) >= time.Second {
		c.interimSince = now
		c.interimCount = 0
	}
	c.interimCount++
	if c.interimCount == maxInterim {
		return badStatus
	}
	c.x.resp.skipInterim()
	return c.begin(c.u.next())
}

func (c *Call) begin(err error) error {
	if err != nil || c.x.resp.status < http.StatusOK {
		return err
	}
	part, p := c.x.resp.beginBody(&c.x.req.head)
	if p != nil {
		return p
	}
	c.part = part
	return nil
}

// Status returns the status of the current response.
func (c *Call) Status() int { return c.x.resp.status }

// Fields yields the response's end-to-end headers.
func (c *Call) Fields(yield func(name, value []byte) bool) {
	h := &c.x.resp
	h.each(h.status >= http.StatusOK && h.status != http.StatusNoContent, yield)
}

// Trailers yields the trailers of a complete response.
func (c *Call) Trailers(yield func(name, value []byte) bool) {
	if h := c.x.resp.trailers(); h != nil {
		h.each(false, yield)
	}
}

func (h *head) each(length bool, yield func(name, value []byte) bool) {
	for i := range h.fields {
		f := &h.fields[i]
		if f.drop || f.kind == encodingField || (f.kind == lengthField && !length) {
			continue
		}
		if !yield(h.raw[f.start:f.nameEnd], h.raw[f.value:f.valueEnd]) {
			return
		}
	}
}

// Body returns the bytes of the body that the last read has brought, and whether
// they complete the response. They are valid until Release.
func (c *Call) Body() (part []byte, done bool) {
	return c.part, c.readErr == io.EOF || c.x.resp.bodyDone()
}

// Release frees the buffers that hold the headers and the body read so far.
func (c *Call) Release() {
	c.x.resp.releaseBuffer()
	c.body.release()
	c.body = nil
	c.part = nil
}

// Read waits for more of the body. Release has been called.
func (c *Call) Read() error {
	if err := c.u.loop(c.read); err != nil {
		return err
	}
	if c.readErr != io.EOF {
		return c.readErr
	}
	return nil
}

func (c *Call) readBody(fd uintptr) bool {
	x := &c.x
	c.body = takeBuffer(bodyBuffer)
	n, err := c.u.tryRead(fd, c.body.b)
	switch {
	case err == errAgain:
		c.Release()
		return false
	case err == io.EOF && (!x.resp.closeDelimited || x.resp.chunked):
		err = errClosedEarly
	case err == nil:
		taken, kept, p := x.resp.take(c.body.b[:n])
		c.part = c.body.b[:kept]
		x.resp.surplus = taken < n
		if p != nil {
			err = p
		}
	}
	c.readErr = err
	return true
}

// Ending classifies an error of Ask, Next or Read.
func (c *Call) Ending(err error) exchange.Ending {
	started := c.x.resp.status != 0 || (c.x.resp.buf != nil && c.x.resp.buf.len() > 0)
	return endingOfError(c.e, c.u, err, started, c.u.sent == 0)
}

// ChallengeWait returns how long the response should wait for the rest of the
// request, because closing the connection would end a login. It is usually 0.
func (c *Call) ChallengeWait() time.Duration {
	if c.u.owner != nil && c.x.resp.isChallenge() {
		return challengeWait
	}
	return 0
}

// Detach gives up the connection, and keeps what has been read. The connection
// returns to its pool if reuse is set and it is unused or the response is
// complete. reuse requires that no deadline was set, and that the request was
// written completely or not at all.
func (c *Call) Detach(reuse bool) {
	x := &c.x
	u := c.u
	c.u = nil
	if unused := u.x == nil; unused {
		u.x = x
	} else {
		reuse = reuse && x.resp.status >= http.StatusOK && x.resp.bodyDone() && !x.resp.surplus &&
			!x.resp.isLastOn(u) &&
			u.sent == len(u.request)
	}

	if reuse {
		u.returnToPool(c.e, time.Now(), c.c.env.Limits.UpstreamIdle)
	} else {
		u.close()
	}
}

// Close ends the call. It calls [Call.Detach], unless the caller has.
func (c *Call) Close(reuse bool) {
	if c.u != nil {
		c.Detach(reuse)
	}
	c.Release()
	c.x.clear()
	c.c.env = nil
	c.e = nil
	c.readErr = nil
	c.interimSince = time.Time{}
	calls.Put(c)
}

// ValidRequestLine reports whether these parts of an HTTP/2 request can be written
// as HTTP/1 without changing their meaning.
func ValidRequestLine(method, target, host []byte) bool {
	return all(method, &isToken) && all(target, &isTarget) && all(host, &isHost)
}

// AppendName appends a lower-case header name in its usual HTTP/1 form.
func AppendName(out []byte, name string) []byte {
	out = append(out, name...)
	capitalize(out[len(out)-len(name):])
	return out
}

// AllowedTrailer reports whether a header may be sent as a trailer.
func AllowedTrailer(name []byte) bool {
	k := kindOf(name)
	return k == endToEnd || k == traceParent
}

func all(b []byte, valid *[256]bool) bool {
	for _, c := range b {
		if !valid[c] {
			return false
		}
	}
	return true
}
