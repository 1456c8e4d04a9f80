package http1

import (
	"errors"
	"io"
)

// phase is the state of a request on a backend connection.
type phase uint8

const (
	phaseSend     phase = iota // sending the request
	phaseResponse              // waiting for response headers
	phaseBody                  // copying the rest of the response body
)

var (
	// errStale means that a pooled connection was closed, or had unsolicited
	// data, before anything was sent on it.
	errStale = errors.New("the reused connection was closed")
	// errClosedEarly means that the backend closed before its response was complete.
	errClosedEarly = errors.New("the backend closed early")
	// errClientGone means that a write to the client failed.
	errClientGone = errors.New("the client disconnected")
)

// roundTrip sends the available part of a request, and reads the response headers
// into x.resp.
func (u *upstream) roundTrip(x *transfer, request []byte) error {
	u.x = x
	u.request = request
	u.sent = 0
	u.err = nil
	u.phase = phaseSend
	u.acks.Sent()
	return u.run()
}

// next reads the headers of the next response.
func (u *upstream) next() error {
	u.phase = phaseResponse
	if done, err := u.parse(0); done || err != nil {
		return err
	}
	return u.run()
}

func (u *upstream) run() error {
	if err := u.loop(u.step); err != nil && u.err == nil {
		u.err = err
	}
	return u.err
}

// readable is the read callback. It reports whether the phase is over.
func (u *upstream) readable(fd uintptr) bool {
	switch u.phase {
	case phaseSend:
		if u.reused && !u.isIdle(fd) {
			u.err = errStale
			return true
		}
		// The poller reports any data from here on, so there is no need to read
		// before it does.
		if err := u.send(fd); err != nil {
			if u.sent == 0 {
				u.err = err
				return true
			}
			// The backend may have responded before it closed.
		} else if u.x.afterSend != nil {
			u.x.afterSend()
		} else if u.x.needsUpload() {
			u.x.startUpload(u)
		} else if u.x.req.complete {
			u.x.watchClient(u)
		}
		u.phase = phaseResponse
		return u.sent < len(u.request) && u.readResponse(fd)
	case phaseResponse:
		return u.readResponse(fd)
	default:
		return u.copyBody(fd)
	}
}

func (u *upstream) send(fd uintptr) error {
	n, err := u.writeAt(fd, u.request)
	u.sent = n
	return err
}

// readResponse reads the available data until the response headers are complete.
func (u *upstream) readResponse(fd uintptr) bool {
	x := u.x
	for {
		if x.resp.buf == nil {
			x.resp.buf = x.newResponseBuffer()
		}

		n, err := u.tryRead(fd, x.resp.buf.space())
		if err == errAgain {
			if x.resp.buf.len() == 0 {
				x.resp.releaseBuffer()
			}
			return false
		}

		if err != nil {
			u.err = err
			if err == io.EOF {
				u.err = errClosedEarly
			}
			return true
		}

		u.acks.Received()
		seen := x.resp.buf.len()
		x.resp.buf.w += n
		done, err := u.parse(seen)
		if err != nil {
			u.err = err
		}

		if done || err != nil {
			return true
		}
	}
}

// newResponseBuffer returns a small buffer where it may be held for long: by a
// tunnel, or by a Call, which has no client connection to write to.
func (x *transfer) newResponseBuffer() *buffer {
	if x.c.conn == nil || x.req.forwardsUpgrade() {
		return takeBuffer(responseBuffer)
	}
	return takeResponseBuffer()
}

// parse parses the response headers if they are complete. The first seen bytes
// have already been scanned.
func (u *upstream) parse(seen int) (bool, error) {
	x := u.x
	if x.resp.buf == nil || x.resp.buf.len() == 0 {
		return false, nil
	}

	limits := &x.c.env.Limits
	end := findResponseEnd(x.resp.buf.bytes(), seen)
	switch {
	case end == 0:
		if limits.AnswerHeaderBytes > 0 && x.resp.buf.len() >= limits.AnswerHeaderBytes {
			return false, headersTooLarge
		}
		if len(x.resp.buf.space()) == 0 {
			x.resp.buf = x.resp.buf.grown(x.resp.buf.len() + responseBuffer)
		}
		return false, nil
	case limits.AnswerHeaderBytes > 0 && end > limits.AnswerHeaderBytes:
		return false, headersTooLarge
	}
	if p := x.resp.parseResponse(x.resp.buf.bytes()[:end], limits.AnswerHeaderFields); p != nil {
		return false, p
	}
	return true, nil
}
