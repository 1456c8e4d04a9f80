package http1

import (
	"errors"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"causeway/lb/l7/exchange"
)

// upload copies the rest of a request body to a backend while the response is
// awaited or forwarded. Its methods accept nil, for a request without one.
type upload struct {
	done      chan struct{}
	last      atomic.Bool // the body's last bytes are being sent
	remaining int64       // remaining bytes of a fixed-length body

	replay replay

	// Valid after done is closed.
	complete bool
	bodyErr  *protocolError // the client's body is malformed
	gone     bool           // the client has closed
	rest     []byte         // bytes that the client sent after the body

	responding bool // under conn.mu: the response is being forwarded
}

// clientError reports whether the upload failed because of the client.
func (up *upload) clientError() (malformed *protocolError, gone bool) {
	if up == nil {
		return nil, false
	}
	select {
	case <-up.done:
		return up.bodyErr, up.gone
	default:
		return nil, false
	}
}

// awaitIfClosed waits for the upload to finish if err shows that it closed the
// backend connection.
func (up *upload) awaitIfClosed(err error) {
	if up != nil && errors.Is(err, net.ErrClosed) {
		<-up.done
	}
}

// claimBody commits to a retry. It fails if the body has just exceeded the limit.
func (up *upload) claimBody() bool {
	return up == nil || up.replay.state.CompareAndSwap(recording, claimed)
}

// needsUpload reports whether the body needs an upload that has not started.
func (x *transfer) needsUpload() bool { return !x.req.complete && x.up == nil }

func (x *transfer) startUpload(u *upstream) {
	// A refused stream, and a status that a rule lists, are retried with any method.
	retryable := x.retryable() || x.toHTTP2 || (x.replayable() && x.plan.Retry() != nil)
	x.up = &upload{done: make(chan struct{})}
	if retryable {
		x.up.replay.room = bodyBuffer - x.buffered()
		x.up.replay.state.Store(recording)
	}
	if !x.req.chunked {
		x.up.remaining = x.req.length - int64(x.buffered())
	}
	x.c.stall.Store(noDeadline)
	go x.upload(u)
}

func (x *transfer) upload(u *upstream) {
	up := x.up
	defer close(up.done)
	defer x.awaitBody(false)
	err := x.c.loop(func(fd uintptr) bool { return x.uploadMore(fd, u) })
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		up.gone = true
	}
	if up.bodyErr != nil || up.gone {
		u.conn.Close() // The backend must not take the partial body as complete, and its response is useless now.
	}
	if up.complete {
		x.finishUpload()
	}
}

// uploadMore copies the available body, and reports whether the upload is over.
func (x *transfer) uploadMore(fd uintptr, u *upstream) bool {
	up := x.up
	c := x.c
	b := takeBuffer(bodyBuffer)
	defer b.release()
	for {
		into := b.b
		if !x.req.chunked {
			into = into[:min(int64(len(into)), up.remaining)]
		}

		n, err := c.tryRead(fd, into)
		x.awaitBody(err == errAgain)
		switch {
		case err == errAgain:
			return false
		case err != nil:
			up.gone = true
			return true
		}
		taken := n
		if x.req.chunked {
			taken, up.bodyErr = x.req.coding.feed(into[:n])
			if up.bodyErr != nil {
				return true
			}
			if x.plan.Exceeds(x.req.coding.data) {
				up.bodyErr = bodyTooLarge
				return true
			}
			up.complete = x.req.coding.done()
		} else {
			x.plan.Mirror(into[:n])
			up.remaining -= int64(n)
			up.complete = up.remaining == 0
		}

		if up.complete && taken < n {
			up.rest = append([]byte(nil), into[taken:n]...)
		}
		if up.complete {
			up.last.Store(true)
			x.plan.EndMirrors(true)
		}
		if up.replay.record(into[:taken]) {
			c.awaited.Store(nil) // No other backend can take over now.
		}

		if _, err := u.conn.Write(into[:taken]); err != nil {
			up.complete = false
			return true // The backend stopped reading; it may have responded.
		}

		c.extend(&x.deadlines)
		if up.complete {
			return true
		}
	}
}

// finishUpload switches from the upload's deadline to that for the response.
func (x *transfer) finishUpload() {
	c := x.c
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.up != nil && len(x.up.rest) == 0 {
		c.served.Store(c.up)
	}

	x.deadlines.endUpload()
	if x.up.responding {
		return
	}

	at := x.deadlines.forResponse()
	d := c.deadline.Load()
	to := noDeadline
	if !at.IsZero() {
		to = at.UnixNano()&^3 | int64(scopeBackend)
	}
	if d != fired {
		c.deadline.CompareAndSwap(d, to)
	}
}

// markResponding records that the response is being forwarded.
func (x *transfer) markResponding() {
	if x.up != nil {
		x.c.mu.Lock()
		x.up.responding = true
		x.c.stall.Store(fired)
		x.c.mu.Unlock()
	}
}

// lastWriteWait is how long a response waits for the request's last write to return. On a
// busy CPU, the writer may not run for a while, and giving up closes the client's connection.
const lastWriteWait = 200 * time.Millisecond

// challengeWait is how long an NTLM or Negotiate challenge waits for the rest of the
// request. Passing it on earlier closes the connection that the handshake needs.
const challengeWait = 5 * time.Second

// isChallenge reports whether a login can continue on the response's connection.
func (r *response) isChallenge() bool {
	return (r.status == http.StatusUnauthorized || r.status == http.StatusProxyAuthRequired) && !r.closing
}

// awaitUpload waits briefly for the upload to finish, because the response can
// arrive before its last write returns.
func (x *transfer) awaitUpload() {
	if x.up == nil {
		return
	}

	wait := lastWriteWait
	if x.resp.isChallenge() && x.req.bindsConnection && (!x.req.expects || x.continued) {
		wait = challengeWait
	} else if !x.up.last.Load() {
		return
	} else if x.c.client.Pin() != nil {
		wait = exchange.PinnedWriteWait
	}

	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-x.up.done:
	case <-timer.C:
	}
}

// uploading reports whether part of the request body is unsent.
func (x *transfer) uploading() bool { return !x.uploaded() }

// uploaded reports whether the whole request has been sent to the backend.
func (x *transfer) uploaded() bool {
	if x.up == nil {
		return x.req.complete
	}
	select {
	case <-x.up.done:
		return x.up.complete
	default:
		return false
	}
}

// stopUpload stops a running upload, and returns the bytes that the client sent
// after the body.
func (x *transfer) stopUpload() []byte {
	if x.up == nil {
		return x.pipelined
	}
	select {
	case <-x.up.done:
	default:
		x.c.closing = true
		x.c.conn.SetReadDeadline(longAgo)
		<-x.up.done
	}
	x.up.replay.release()
	return x.up.rest
}

func (x *transfer) countIn() {
	switch {
	case x.tunnelled > 0:
		x.record.In = x.tunnelled
	case x.req.chunked:
		x.record.In = x.req.coding.data
	case x.up != nil:
		x.record.In = x.req.length - x.up.remaining
	default:
		x.record.In = int64(x.buffered())
	}
}
