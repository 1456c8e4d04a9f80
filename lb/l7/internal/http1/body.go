package http1

import (
	"errors"
	"io"
	"net/http"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// maxInterim limits the 1xx responses to one request per second. There is no
// limit on the total: a long operation may keep sending 102 Processing.
const maxInterim = 64

// forwardInterim forwards 1xx responses, and waits for the final one.
func (x *transfer) forwardInterim(u *upstream) error {
	var window time.Time
	continued := x.continued // by an earlier attempt
	for n := 0; x.resp.status < 200 && x.resp.status != http.StatusSwitchingProtocols; n++ {
		if now := time.Now(); now.Sub(window) >= time.Second {
			window = now
			n = 0
		}

		if n == maxInterim {
			return badStatus
		}

		if is100 := x.resp.status == http.StatusContinue; x.req.minor == 1 && !(is100 && continued) {
			x.continued = x.continued || is100
			request := x.out
			x.out = nil // It may have to be sent again.
			x.writeResponse(nil)
			_, err := x.c.write(x.out.bytes())
			x.out.release()
			x.out = request
			if err != nil {
				return errClientGone
			}
		}

		x.resp.skipInterim()
		if err := u.next(); err != nil {
			return err
		}
	}

	if x.resp.status == http.StatusSwitchingProtocols && (!x.req.forwardsUpgrade() || x.resp.upgrade == nil) {
		return badSwitch
	}
	return nil
}

// forwardResponse forwards the response whose headers have been parsed, and
// returns the outcome.
func (x *transfer) forwardResponse(e *balance.Endpoint, u *upstream) balance.Outcome {
	x.receive(e)
	if x.resp.status == http.StatusSwitchingProtocols {
		return x.switchProtocols(u)
	}
	if time.Since(x.record.Began) < impatience || !x.c.sentFIN() {
		return x.sendResponse(e, u)
	}

	// A write to a client that has left succeeds, just like one to a client that
	// has only half-closed. Its kernel's reaction tells them apart.
	outcome := x.sendResponse(e, u)
	if x.record.Local == "client gone" || (x.record.Local == "" && x.c.rejectsData()) {
		x.record.Status = 0
		x.record.Local = "client gone"
		x.record.Out = 0
		outcome = x.outcomeOf(exchange.ClientGone)
	}
	return outcome
}

func (x *transfer) sendResponse(e *balance.Endpoint, u *upstream) balance.Outcome {
	c := x.c
	part, err := x.resp.beginBody(&x.req.head)
	if err != nil {
		c.arm(time.Time{}, scopeBackend)
		c.setUpstream(nil)
		u.close()
		x.plan.Discard()
		x.fail(malformed.status, malformed.text)
		return x.outcomeOf(exchange.Malformed)
	}

	x.attempt.Responded(x.outcome, len(part) > 0 || x.resp.chunked || !x.resp.bodyDone())
	if len(part) > 0 {
		x.noteData()
	}

	x.awaitUpload()
	if x.req.closing || (x.req.minor == 0 && !x.req.keepAlive) || x.resp.closeDelimited || x.resp.spaceInName ||
		x.uploading() || c.shouldClose() {
		c.closing = true
	}

	last := x.resp.isLastOn(u)
	if last && u.owner != nil {
		c.closing = true // The client learns that it has to log in again.
	}

	x.record.Status = x.resp.status
	x.checkDenialMark()
	x.markResponding()
	x.armBody(scopeBoth)
	if err := x.deliverHead(part); err != nil {
		return x.abortResponse(u, errClientGone)
	}

	unread := x.delivery.replaced && !x.resp.bodyDone()
	if !x.resp.bodyDone() && !unread {
		u.phase = phaseBody
		x.resp.releaseBuffer()
		if err := u.run(); err != nil {
			return x.abortResponse(u, err)
		}
	}

	x.record.Out = x.delivered()
	c.arm(time.Time{}, scopeBackend)
	c.setUpstream(nil)

	// A backend that gets the client's FIN may end an empty stream in an orderly way.
	left := u.clientState != peerOpen && x.resp.chunked && x.resp.bodyBytes() == 0 && c.rejectsData()

	if unread || x.resp.surplus || x.resp.closeDelimited || last || !x.uploaded() || u.clientState != peerOpen {
		u.close()
	} else {
		u.returnToPool(e, time.Now(), c.env.Limits.UpstreamIdle)
	}

	if left {
		x.record.Local = "client gone"
		return x.outcomeOf(exchange.ClientGone)
	}
	if trailers := x.resp.trailers(); trailers != nil {
		return x.judgeResponse(trailers.grpcStatus(), true).Outcome
	}
	return x.outcome
}

// noteData tells the balancer once the body has data, and not only chunked framing.
func (x *transfer) noteData() {
	if x.resp.bodyBytes() > 0 {
		x.attempt.Received()
	}
}

// outcomeOf judges an ending after the response's headers.
func (x *transfer) outcomeOf(ending exchange.Ending) balance.Outcome {
	progress := x.progress()
	progress.Committed = true
	progress.Owed = x.resp.remaining > 0 && ending == exchange.RequestTimedOut
	return exchange.Judge(ending, &progress).Outcome
}

// checkDenialMark notes the mark of a policy's denial, or removes it if it is the application's.
func (x *transfer) checkDenialMark() {
	h := &x.resp
	atBackend := x.c.client.AtBackend()
	if !atBackend && h.status != http.StatusForbidden {
		return
	}

	for i := range h.fields {
		f := &h.fields[i]
		if equalFold(h.raw[f.start:f.nameEnd], exchange.DenialHeader) && string(h.raw[f.value:f.valueEnd]) == exchange.DenialValue {
			f.drop = f.drop || atBackend
			x.record.DeniedAtBackend = !atBackend
		}
	}
}

// withHead returns the head for the client, followed by part, which is where
// the body begins in x.resp.buf. If it fits, the head replaces the backend's,
// whose fields are then no longer valid.
func (x *transfer) withHead(part []byte) []byte {
	x.writeResponse(nil)
	body := x.resp.buf.r + x.resp.size
	start := body - x.out.len()
	if start < 0 {
		x.out = x.out.add(part)
		return x.out.bytes()
	}
	copy(x.resp.buf.b[start:], x.out.bytes())
	return x.resp.buf.b[start : body+len(part)]
}

// abortResponse ends a response that has started and cannot be completed.
func (x *transfer) abortResponse(u *upstream, err error) balance.Outcome {
	c := x.c
	x.record.Out = x.delivered()
	expired := c.timedOut()
	x.up.awaitIfClosed(err)
	p, gone := x.up.clientError()
	if err == errClientGone || p != nil || gone || u.clientState != peerOpen || x.resp.closeDelimited ||
		(x.plan.Compresses() && !x.delivery.rechunked) || c.ctx.Err() != nil {
		c.abort()
	} else {
		// The framing shows the client that the response is truncated. A reset
		// could discard data that it has not read yet.
		c.closing = true
	}

	c.setUpstream(nil)
	u.close()
	switch {
	case c.ctx.Err() != nil:
		x.record.Local = "proxy ends"
		return balance.Neutral
	case expired:
		x.record.Local = "body timeout"
		if err == errClientGone {
			return x.outcomeOf(exchange.ClientStalled)
		}
		return x.outcomeOf(exchange.RequestTimedOut)
	case err == errClientGone, p != nil, gone, u.clientState != peerOpen:
		x.record.Local = "client gone"
		return x.outcomeOf(exchange.ClientGone)
	case errors.As(err, new(*protocolError)):
		x.record.Local = malformed.text
		return x.outcomeOf(exchange.Malformed)
	}
	x.record.Local = closedEarly.text
	return x.outcomeOf(exchange.Lost)
}

// copyBody forwards the available response body, and reports whether it is
// finished. It does not splice, which costs the client and the backend as much
// as it saves the proxy.
func (u *upstream) copyBody(fd uintptr) bool {
	x := u.x
	c := x.c
	size := bodyBuffer
	if c.env.Limits.Buffer > 0 {
		size = c.env.Limits.Buffer
	}
	if !x.resp.chunked && !x.resp.closeDelimited {
		size = int(min(int64(size), x.resp.remaining))
	}

	b := takeBuffer(size)
	defer b.release()
	for {
		into := b.b[:min(size, len(b.b))]
		if !x.resp.chunked && !x.resp.closeDelimited {
			into = into[:min(int64(len(into)), x.resp.remaining)]
		}
		if fd == noFD {
			x.attempt.Awaits(x.resp.remaining > 0) // The read blocks.
		}

		n, err := u.tryRead(fd, into)
		switch {
		case err == errAgain:
			x.attempt.Awaits(x.resp.remaining > 0)
			return false
		case err == io.EOF && x.resp.closeDelimited && !x.resp.chunked:
			if x.deliver(nil, true) != nil {
				u.err = errClientGone
			}
			return true
		case err == io.EOF:
			u.err = errClosedEarly
			return true
		case err != nil:
			u.err = err
			return true
		}
		taken, kept, p := x.resp.take(into[:n])
		x.noteData()
		if x.deliver(into[:kept], x.resp.bodyDone()) != nil {
			u.err = errClientGone
			return true
		}
		if p != nil {
			u.err = p
			return true
		}

		c.extend(&x.deadlines)
		if x.resp.bodyDone() {
			x.resp.surplus = taken < n
			return true
		}
	}
}

// armBody sets the earlier of the idle deadline and the request's deadline.
func (x *transfer) armBody(b ioScope) {
	x.c.arm(x.deadlines.forBody(), b)
}
