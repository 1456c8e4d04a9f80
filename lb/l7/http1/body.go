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
		x.skipInforming()
		if err := u.next(); err != nil {
			return err
		}
	}
	if x.ans.status == http.StatusSwitchingProtocols && (!x.asksUpgrade() || x.ans.upgrade == nil) {
		return badSwitch
	}
	return nil
}

// skipInforming discards the 1xx response that has been parsed.
func (x *transfer) skipInforming() {
	if x.answer.r += x.ans.size; x.answer.len() == 0 {
		x.answer.r, x.answer.w = 0, 0
	}
}

// lastOn reports whether the response is the last on its connection. An HTTP/1.0
// connection is reused only where a login depends on it.
func (x *transfer) lastOn(u *upstream) bool {
	return x.ans.closing || x.ans.minor == 0 && (u.owner == nil || !x.ans.keepAlive || x.ans.chunked)
}

// pass forwards the response whose headers have been parsed, and returns the
// outcome.
func (x *transfer) pass(e *balance.Endpoint, u *upstream) balance.Outcome {
	if x.ans.status == http.StatusSwitchingProtocols {
		return x.tunnel(u)
	}
	c := x.c
	part, err := x.beginBody()
	if err != nil {
		c.arm(time.Time{}, boundTry)
		c.use(nil)
		u.close()
		x.local(malformed.status, malformed.text)
		return balance.Failure
	}
	x.settleUpload()
	if x.req.closing || x.req.minor == 0 && !x.req.keepAlive || x.toEnd || x.ans.blankName ||
		x.uploading() || c.leaving() {
		c.closing = true
	}
	last := x.lastOn(u)
	if last && u.owner != nil {
		c.closing = true // The client learns that it has to log in again.
	}
	x.record.Status = x.ans.status
	x.answering()
	x.armBody(boundBoth)
	if _, err := c.write(x.withHead(part)); err != nil {
		return x.broken(u, errClientGone)
	}
	if !x.bodyDone() {
		u.phase = phaseBody
		x.answer.release()
		x.answer = nil
		if err := u.run(); err != nil {
			return x.broken(u, err)
		}
	}
	x.countOut()
	c.arm(time.Time{}, boundTry)
	c.use(nil)
	if x.surplus || x.toEnd || last || !x.uploaded() || u.left != present {
		u.close()
	} else {
		u.keep(e, time.Now(), c.env.Limits.UpstreamIdle)
	}
	return x.ans.outcome()
}

// withHead returns the head for the client, followed by part, which is where the body
// begins in x.answer. If it fits, the head replaces the backend's, whose fields are
// then no longer valid.
func (x *transfer) withHead(part []byte) []byte {
	x.writeAnswer(nil)
	body := x.answer.r + x.ans.size
	start := body - x.out.len()
	if start < 0 {
		x.out = x.out.add(part)
		return x.out.bytes()
	}
	copy(x.answer.b[start:], x.out.bytes())
	return x.answer.b[start : body+len(part)]
}

// broken ends a response that has started and cannot be completed.
func (x *transfer) broken(u *upstream, err error) balance.Outcome {
	c := x.c
	x.countOut()
	late := c.timedOut()
	x.awaitUploadOf(err)
	p, gone := x.uploadFault()
	if err == errClientGone || p != nil || gone || u.left != present || x.toEnd || c.ctx.Err() != nil {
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

// beginBody determines the response body's framing (RFC 9112, 6.3), and returns
// the part that has already arrived.
func (x *transfer) beginBody() ([]byte, *problem) {
	h := &x.ans
	part := x.answer.bytes()[h.size:]
	x.left, x.toEnd, x.keepFor = 0, false, idleTime(h.idle)
	switch {
	case string(x.req.method) == http.MethodHead, h.status == http.StatusNoContent, h.status == http.StatusNotModified:
		h.chunked = false
	case h.chunked: // even in HTTP/1.0, where the connection is then not reused (RFC 9112, 6.1)
		x.strip = x.req.minor == 0
		x.toEnd = x.strip // The client's body then ends with the connection.
		x.down = chunked{strip: x.strip, blanks: true}
	case h.length >= 0:
		x.left = h.length
	default:
		x.toEnd = true
	}
	n, kept, p := x.take(part)
	x.surplus = n < len(part)
	return part[:kept], p
}

// take consumes the next bytes of the response body. n bytes of p belong to the
// body, and p[:kept] is forwarded.
func (x *transfer) take(p []byte) (n, kept int, err *problem) {
	switch {
	case x.ans.chunked:
		n, err = x.down.feed(p)
		return n, x.down.kept, err
	case x.toEnd:
		x.record.Out += int64(len(p))
		return len(p), len(p), nil
	default:
		n = int(min(int64(len(p)), x.left))
		x.left -= int64(n)
		x.record.Out += int64(n)
		return n, n, nil
	}
}

func (x *transfer) bodyDone() bool {
	if x.ans.chunked {
		return x.down.done()
	}
	return !x.toEnd && x.left == 0
}

func (x *transfer) countOut() {
	if x.ans.chunked {
		x.record.Out = x.down.data
	}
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
	if !x.ans.chunked && !x.toEnd {
		size = int(min(int64(size), x.left))
	}
	b := takeBuffer(size)
	defer b.release()
	for {
		into := b.b[:min(size, len(b.b))]
		if !x.ans.chunked && !x.toEnd {
			into = into[:min(int64(len(into)), x.left)]
		}
		n, err := u.tryRead(fd, into)
		switch {
		case err == errAgain:
			return false
		case err == io.EOF && x.toEnd && !x.ans.chunked:
			return true
		case err == io.EOF:
			u.err = errEarly
			return true
		case err != nil:
			u.err = err
			return true
		}
		taken, kept, p := x.take(into[:n])
		if _, err := c.write(into[:kept]); err != nil {
			u.err = errClientGone
			return true
		}
		if p != nil {
			u.err = p
			return true
		}
		x.touch()
		if x.bodyDone() {
			x.surplus = taken < n
			return true
		}
	}
}

// armBody sets the earlier of the idle deadline and the request's deadline.
func (x *transfer) armBody(b bound) {
	x.c.arm(x.bodyLimit(), b)
}

func (x *transfer) bodyLimit() time.Time {
	if x.quiet > 0 {
		return sooner(x.deadline(), time.Now().Add(x.quiet))
	}
	return x.deadline()
}

// touch extends the idle deadline after progress, unless it has already fired.
func (x *transfer) touch() {
	c := x.c
	d := c.deadline.Load()
	at := x.bodyLimit()
	if d != fired && !at.IsZero() {
		c.deadline.CompareAndSwap(d, at.UnixNano()&^3|int64(boundBoth))
	}
}
