package http1

import (
	"bytes"
	"net/http"
	"time"

	"causeway/lb/l7/exchange"
)

// maxAhead limits the body that is read ahead, with its framing, in bytes. It has
// room for chunks of one byte each.
const maxAhead = 8 * exchange.MaxPeek

var (
	aheadTimedOut = &protocolError{http.StatusRequestTimeout, exchange.BodyTimeout}
	aheadLost     = &protocolError{http.StatusBadRequest, "client gone"}
)

// awaited is a request whose plan is incomplete. It implements [exchange.Awaited].
type awaited struct {
	*request
	x *transfer
}

func (a awaited) BodyLength() int64 { return a.length }

func (a awaited) ReadAhead(p *exchange.Plan, n int) []byte {
	if !a.complete && a.received() < int64(n) {
		a.aheadErr = a.x.readAhead(int64(n))
		if a.aheadErr != nil {
			p.Status = a.aheadErr.status
			p.Reason = a.aheadErr.text
			return nil
		}
	}

	body := bytes.Clone(a.body())
	if a.chunked {
		decoder := chunked{strip: true}
		decoder.feed(body) // It has been checked.
		body = body[:decoder.kept]
	}
	return body
}

// received returns the size of [request.body] without its framing.
func (r *request) received() int64 {
	if r.chunked {
		return r.coding.data
	}
	return int64(len(r.body()))
}

// readAhead reads from the client until the request has n bytes of its body, or all
// of it. An incomplete request is served outside the read callback, so it may block.
func (x *transfer) readAhead(n int64) (failed *protocolError) {
	c := x.c
	r := &x.req
	defer c.arm(time.Time{}, scopeBackend)
	defer x.plan.AwaitUpload(false, 0)
	if r.ahead == nil {
		// r.in must not move, because the parsed headers point into it.
		r.ahead = append([]byte{}, r.body()...)
	}

	c.arm(x.plan.PeekDeadline(&c.env.Limits, r.received()), scopeBoth)
	if r.minor == 1 && !x.continued && exchange.ExpectsContinue(r) {
		x.continued = true
		if _, err := c.write([]byte("HTTP/1.1 100 Continue\r\n\r\n")); err != nil {
			return aheadLost
		}
	}

	err := c.loop(func(fd uintptr) bool {
		b := takeBuffer(smallBuffer)
		defer b.release()
		for failed == nil && !r.complete && r.received() < n {
			got, err := c.tryRead(fd, b.b)
			if err == errAgain {
				return false
			} else if err != nil {
				failed = aheadLost
				break
			}
			failed = x.addAhead(b.b[:got])
			c.arm(x.plan.PeekDeadline(&c.env.Limits, r.received()), scopeBoth)
		}
		return true
	})
	switch {
	case err == nil && failed != aheadLost:
		return failed
	case c.timedOut():
		return aheadTimedOut
	}
	return aheadLost
}

// addAhead adds bytes from the client to the body, as far as they belong to it.
func (x *transfer) addAhead(p []byte) (err *protocolError) {
	r := &x.req
	n := 0
	if r.chunked {
		if n, err = r.coding.feed(p); err != nil {
			return err
		}
		r.complete = r.coding.done()
	} else {
		n = int(min(int64(len(p)), r.length-r.received()))
		r.complete = r.received()+int64(n) == r.length
	}

	r.ahead = append(r.ahead, p[:n]...)
	x.pipelined = append(x.pipelined, p[n:]...)
	if len(r.ahead) > maxAhead || x.plan.Exceeds(r.received()) {
		return bodyTooLarge
	}
	return nil
}
