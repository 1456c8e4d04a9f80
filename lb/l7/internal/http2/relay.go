package http2

import (
	"context"
	"net"
	"net/http"
	"runtime"
	"sync"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/http1"
)

// relay is a stream's attempt on an HTTP/1 backend. One goroutine sends the
// request and reads the response. A second one sends a body that arrives later.
// Both stop when they are no longer the stream's relay.
type relay struct {
	s  *stream
	to http1.Destination

	// Under the stream's lock.
	progress  sync.Cond          // signaled when body bytes arrive or leave, or the relay stops
	cancel    context.CancelFunc // cancels a dial in progress
	conn      net.Conn           // nil before the request is sent, and after the response
	started   bool               // the backend may have received the request
	chunked   bool
	continued bool      // the backend has sent 100 Continue
	uploaded  chan bool // receives whether the upload goroutine sent everything; nil without one
}

// relayMemory estimates the size of a relay's goroutine and buffers, in bytes.
const relayMemory = 24 << 10

func (s *stream) startRelay(e *balance.Endpoint) {
	r := s.spareRelay
	s.spareRelay = nil
	if r == nil {
		r = new(relay)
	}

	*r = relay{s: s, to: http1.Destination{Endpoint: e, TLS: s.plan().BackendTLS(), Fresh: s.fresh}}
	if s.req.private {
		r.to.Pin = s.c.pin.Load()
	}

	r.progress.L = &s.mu
	s.relay = r
	s.responseLength = -1
	workers.run(r)
}

// stop detaches the relay and interrupts it. The stream's lock is held.
func (r *relay) stop() {
	r.s.relay = nil
	if r.cancel != nil {
		r.cancel()
	}
	if r.conn != nil {
		r.conn.SetDeadline(longAgo) // Closing would wait for the reader.
	}
	r.progress.Broadcast()
}

// lock locks the stream, unless the relay has been stopped.
func (r *relay) lock() bool {
	r.s.mu.Lock()
	if r.s.relay != r {
		r.s.mu.Unlock()
		return false
	}
	return true
}

// connect takes a pooled connection, or else opens one.
func (r *relay) connect() (*http1.Call, error) {
	c := r.s.c
	if call := http1.Reuse(c.env, c.x, r.to); call != nil {
		return call, nil
	}
	if !r.lock() {
		return nil, context.Canceled
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	r.cancel = cancel
	r.s.mu.Unlock()
	return http1.Connect(ctx, c.env, c.x, r.to)
}

func (r *relay) run(w *scratch) {
	s := r.s
	call, err := r.connect()
	if err == nil {
		call.Close(r.exchange(w, call))
		r.recycle()
	} else if r.lock() {
		r.stop()
		s.redial.Failed(r.to.Endpoint, err)
		s.retryConnect(&w.batch, err)
		s.mu.Unlock()
	}
	w.batch.flushTogether()
}

// flushTogether is flush, but lets the responses of other ready relays join the same
// write. Only the first of them yields for that, and then writes for all.
func (b *batch) flushTogether() {
	if len(b.conns) != 1 || len(b.pools) > 0 {
		b.flush()
		return
	}

	c := b.conns[0]
	c.mu.Lock()
	joined := c.yielded
	yield := len(c.streams) > 1
	c.yielded = joined || yield
	c.mu.Unlock()

	if joined {
		b.conns[0], b.conns = nil, b.conns[:0]
		return
	}

	if yield {
		runtime.Gosched()
		c.mu.Lock()
		c.yielded = false
		c.mu.Unlock()
	}
	b.flush()
}

// exchange sends the request and passes the response on. It reports whether
// nothing was sent.
func (r *relay) exchange(w *scratch, call *http1.Call) (unused bool) {
	s := r.s
	b := &w.batch
	if !r.lock() {
		return true
	}

	r.conn = call.Conn()
	r.started = true
	w.request = r.appendBody(b, r.appendHead(w.request[:0]))
	sent := noop
	if !s.upEnd {
		sent = r.uploader(call.Conn())
	}
	s.mu.Unlock()

	b.flush()
	err := call.Ask(w.request, s.req.method == http.MethodHead, sent)
	for err == nil && call.Status() < http.StatusOK {
		if !r.forwardInterim(w, call) {
			return false
		}
		err = call.Next()
	}

	if err == nil {
		r.delayChallenge(call)
	}

	for first := true; err == nil; first = false {
		if !r.forwardResponse(w, call, first) {
			return false
		}
		call.Release()
		b.flush()
		if !r.awaitClient() {
			return false
		}
		err = call.Read()
	}

	r.fail(b, call.Ending(err))
	return false
}

func noop() {}

// forwardInterim forwards a 1xx response, and reports whether the attempt continues.
func (r *relay) forwardInterim(w *scratch, call *http1.Call) bool {
	fields, size := w.responseFields(call)
	if !r.lock() {
		return false
	}
	s := r.s
	r.continued = r.continued || call.Status() == http.StatusContinue
	s.handleResponseHeaders(&w.batch, fields, size, false)
	continues := s.relay == r
	s.mu.Unlock()
	w.batch.flush()
	return continues
}

// forwardResponse forwards the response data read so far, including the headers
// the first time. It reports whether the attempt continues.
func (r *relay) forwardResponse(w *scratch, call *http1.Call, first bool) bool {
	s := r.s
	b := &w.batch
	part, done := call.Body()
	trailers := trailersOf(call, done)
	fields := w.fields
	size := 0
	if first {
		fields, size = w.responseFields(call)
	}
	if done {
		r.releaseConn(call)
	}

	if !r.lock() {
		return false
	}
	defer s.mu.Unlock()

	if first {
		s.handleResponseHeaders(b, fields, size, done && len(part) == 0 && trailers == nil)
		if s.relay != r {
			return false
		}
	}

	if done {
		r.stop()
		if s.downEnd { // A headers-only response is waiting for the client.
			return false
		}
	}

	s.responseReceived += int64(len(part))
	s.downEnd = done
	s.downTrailers = trailers
	s.noteTrailers(trailers)
	if len(part) > 0 || done {
		s.deliver(b, part)
	}
	return s.relay == r
}

// releaseConn returns the connection to its pool. That must precede queueing the
// end of the response: any goroutine may then send it, and the client's next
// request may need this connection for its login, or as the last one allowed.
func (r *relay) releaseConn(call *http1.Call) {
	if !r.lock() {
		return
	}
	r.conn = nil // so that stop does not break it for the next request
	ended := r.s.upEnd
	r.s.mu.Unlock()
	wait := lastWriteWait
	if r.to.Pin != nil {
		wait = exchange.PinnedWriteWait
	}
	call.Detach(ended && r.sentAll(wait))
}

// awaitClient waits until the client has consumed the buffered response. It
// reports whether the attempt continues.
func (r *relay) awaitClient() bool {
	s := r.s
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.relay == r && s.down.size > 0 {
		r.progress.Wait()
	}
	return s.relay == r
}

// fail retries the request, or else fails it.
func (r *relay) fail(b *batch, ending exchange.Ending) {
	if !r.lock() {
		return
	}
	defer r.s.mu.Unlock()
	r.stop()
	r.s.conclude(b, ending)
}
