package http1

import (
	"io"
	"net/http"
	"time"

	"causeway/lb/l7/balance"
)

// maxInforming limits the 1xx responses to one request per second. There is no
// limit on the total: a long operation may keep sending 102 Processing.
const maxInforming = 64

// passInforming forwards 1xx responses, and waits for the final one.
func (x *transfer) passInforming(u *upstream) error {
	var window time.Time
	continued := x.continued // by an earlier attempt
	for n := 0; x.ans.status < 200 && x.ans.status != http.StatusSwitchingProtocols; n++ {
		if now := time.Now(); now.Sub(window) >= time.Second {
			window, n = now, 0
		}
		if n == maxInforming {
			return badStatus
		}
		if is100 := x.ans.status == http.StatusContinue; x.req.minor == 1 && !(is100 && continued) {
			x.continued = x.continued || is100
			request := x.out
			x.out = nil // It may have to be sent again.
			x.writeAnswer(nil)
			_, err := x.c.write(x.out.bytes())
			x.out.release()
			x.out = request
			if err != nil {
				return errClientGone
			}
		}
		x.ans.skipInforming()
		if err := u.next(); err != nil {
			return err
		}
	}
	if x.ans.status == http.StatusSwitchingProtocols && (!x.req.asksUpgrade() || x.ans.upgrade == nil) {
		return badSwitch
	}
	return nil
}

// pass forwards the response whose headers have been parsed, and returns the
// outcome.
func (x *transfer) pass(e *balance.Endpoint, u *upstream) balance.Outcome {
	if x.ans.status == http.StatusSwitchingProtocols {
		return x.switchProtocols(u)
	}
	c := x.c
	part, err := x.ans.beginBody(&x.req.head)
	if err != nil {
		c.arm(time.Time{}, boundTry)
		c.use(nil)
		u.close()
		x.local(malformed.status, malformed.text)
		return balance.Failure
	}
	x.settleUpload()
	if x.req.closing || x.req.minor == 0 && !x.req.keepAlive || x.ans.toEnd || x.ans.blankName ||
		x.uploading() || c.leaving() {
		c.closing = true
	}
	last := x.ans.lastOn(u)
	if last && u.owner != nil {
		c.closing = true // The client learns that it has to log in again.
	}
	x.record.Status = x.ans.status
	x.answering()
	x.armBody(boundBoth)
	if _, err := c.write(x.withHead(part)); err != nil {
		return x.broken(u, errClientGone)
	}
	if !x.ans.bodyDone() {
		u.phase = phaseBody
		x.ans.releaseBuffer()
		if err := u.run(); err != nil {
			return x.broken(u, err)
		}
	}
	x.record.Out = x.ans.bodyBytes()
	c.arm(time.Time{}, boundTry)
	c.use(nil)
	if x.ans.surplus || x.ans.toEnd || last || !x.uploaded() || u.left != present {
		u.close()
	} else {
		u.keep(e, time.Now(), c.env.Limits.UpstreamIdle)
	}
	return x.ans.outcome()
}

// withHead returns the head for the client, followed by part, which is where the body
// begins in x.ans.buf. If it fits, the head replaces the backend's, whose fields are
// then no longer valid.
func (x *transfer) withHead(part []byte) []byte {
	x.writeAnswer(nil)
	body := x.ans.buf.r + x.ans.size
	start := body - x.out.len()
	if start < 0 {
		x.out = x.out.add(part)
		return x.out.bytes()
	}
	copy(x.ans.buf.b[start:], x.out.bytes())
	return x.ans.buf.b[start : body+len(part)]
}

// broken ends a response that has started and cannot be completed.
func (x *transfer) broken(u *upstream, err error) balance.Outcome {
	c := x.c
	x.record.Out = x.ans.bodyBytes()
	late := c.timedOut()
	x.up.awaitIfClosed(err)
	p, gone := x.up.clientError()
	if err == errClientGone || p != nil || gone || u.left != present || x.ans.toEnd || c.ctx.Err() != nil {
		c.cutOff()
	} else {
		// The framing shows the client that the response is truncated. A reset
		// could discard data that it has not read yet.
		c.closing = true
	}
	c.use(nil)
	u.close()
	switch {
	case c.ctx.Err() != nil:
		x.record.Local = "proxy ends"
		return balance.Neutral
	case late:
		x.record.Local = "body timeout"
		if err == errClientGone {
			return balance.Neutral
		}
		return balance.Failure
	case err == errClientGone, p != nil, gone, u.left != present:
		x.record.Local = "client gone"
		return balance.Neutral
	}
	x.record.Local = failureOf(err).text
	return balance.Failure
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
	if !x.ans.chunked && !x.ans.toEnd {
		size = int(min(int64(size), x.ans.left))
	}
	b := takeBuffer(size)
	defer b.release()
	for {
		into := b.b[:min(size, len(b.b))]
		if !x.ans.chunked && !x.ans.toEnd {
			into = into[:min(int64(len(into)), x.ans.left)]
		}
		n, err := u.tryRead(fd, into)
		switch {
		case err == errAgain:
			return false
		case err == io.EOF && x.ans.toEnd && !x.ans.chunked:
			return true
		case err == io.EOF:
			u.err = errEarly
			return true
		case err != nil:
			u.err = err
			return true
		}
		taken, kept, p := x.ans.take(into[:n])
		if _, err := c.write(into[:kept]); err != nil {
			u.err = errClientGone
			return true
		}
		if p != nil {
			u.err = p
			return true
		}
		c.extend(&x.deadlines)
		if x.ans.bodyDone() {
			x.ans.surplus = taken < n
			return true
		}
	}
}

// armBody sets the earlier of the idle deadline and the request's deadline.
func (x *transfer) armBody(b bound) {
	x.c.arm(x.deadlines.forBody(), b)
}
