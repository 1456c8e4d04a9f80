package http2

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/internal/wait"
	"causeway/lb/l7/exchange"
)

// awaited is a copy of a request whose plan is incomplete, because the stream may
// end meanwhile. It implements [exchange.Awaited].
type awaited struct {
	request
	s         *stream
	ctx       context.Context // ends with the stream
	cancel    context.CancelFunc
	arrived   chan struct{} // signals more of the body; under the stream's lock, nil until needed
	continued bool          // the client has been sent 100 Continue
}

func (a *awaited) BodyLength() int64 { return a.length }

func (a *awaited) ReadAhead(p *exchange.Plan, n int) []byte {
	defer p.AwaitUpload(false, 0)
	var deadline time.Time
	for seen := -1; ; {
		body, received, done := a.poll(n)
		if done {
			return body
		}

		if received != seen { // Empty frames are no progress.
			seen, deadline = received, p.PeekDeadline(a.s.c.limits, int64(received))
		}

		select {
		case <-a.arrived:
		case <-time.After(time.Until(deadline)):
			p.Status = http.StatusRequestTimeout
			p.Reason = exchange.BodyTimeout
			return nil
		case <-a.ctx.Done():
			p.Status = http.StatusBadRequest
			p.Reason = "client gone"
			return nil
		}
	}
}

// poll returns the body if n bytes or all of it have arrived. Otherwise it lets
// the client send the rest of those.
func (a *awaited) poll(n int) (body []byte, received int, done bool) {
	var b batch
	defer b.flush()
	s := a.s
	c := a.s.c

	s.mu.Lock()
	defer s.mu.Unlock()

	received = len(s.body.buf)
	if s.done {
		return nil, received, false
	} else if received >= n || s.clientEnd {
		return bytes.Clone(s.body.buf), received, true
	}

	if a.arrived == nil {
		a.arrived = make(chan struct{}, 1)
	}

	if !a.continued && exchange.ExpectsContinue(&a.request) {
		a.continued = true
		c.mu.Lock()
		c.sendHeaders(s.id, []hpack.HeaderField{{Name: ":status", Value: "100"}}, false)
		c.mu.Unlock()
		b.add(&c.conn)
	}

	// The window may be smaller than n, or partly spent on padding.
	if short := n - received - (streamWindow(c.limits) - s.upOutstanding); short > 0 {
		s.upOutstanding -= short
		s.upOwed = max(s.upOwed-short, 0)
		c.queueControlFrame(&b, func(o []byte) []byte { return appendWindow(o, s.id, short) })
	}
	return nil, received, false
}

// wake tells ReadAhead that more of the body has arrived. The stream's lock is held.
func (a *awaited) wake() {
	wait.Notify(a.arrived)
}

// bodyLimit returns how much of the request's body is kept in one piece.
func (s *stream) bodyLimit() int {
	if s.awaited != nil {
		return max(streamWindow(s.c.limits), exchange.MaxPeek+1)
	}
	return streamWindow(s.c.limits)
}
