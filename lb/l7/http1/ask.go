package http1

import (
	"errors"
	"io"
)

// phase is the state of a request on a backend connection.
type phase uint8

const (
	phaseSend   phase = iota // sending the request
	phaseAnswer              // waiting for response headers
	phaseBody                // copying the rest of the response body
)

var (
	// errStale means that a pooled connection was closed, or had unsolicited
	// data, before anything was sent on it.
	errStale = errors.New("the reused connection was closed")
	// errEarly means that the backend closed before its response was complete.
	errEarly = errors.New("the backend closed early")
	// errClientGone means that a write to the client failed.
	errClientGone = errors.New("the client disconnected")
)

// ask sends the available part of a request, and reads the response headers
// into x.ans.buf.
func (u *upstream) ask(x *transfer, request []byte) error {
	u.x, u.request, u.sent, u.err = x, request, 0, nil
	u.phase = phaseSend
	return u.run()
}

// next reads the headers of the next response.
func (u *upstream) next() error {
	u.phase = phaseAnswer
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
		if u.used && !u.quiet(fd) {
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
		} else if u.x.uploads() {
			u.x.startUpload(u)
		} else if u.x.req.whole {
			u.x.watchClient(u)
		}
		u.phase = phaseAnswer
		return u.sent < len(u.request) && u.readAnswer(fd)
	case phaseAnswer:
		return u.readAnswer(fd)
	default:
		return u.copyBody(fd)
	}
}

func (u *upstream) send(fd uintptr) error {
	n, err := u.writeAt(fd, u.request)
	u.sent = n
	return err
}

// readAnswer reads the available data until the response headers are complete.
func (u *upstream) readAnswer(fd uintptr) bool {
	x := u.x
	for {
		if x.ans.buf == nil {
			x.ans.buf = x.takeAnswerBuffer()
		}
		n, err := u.tryRead(fd, x.ans.buf.space())
		if err == errAgain {
			if x.ans.buf.len() == 0 {
				x.ans.releaseBuffer()
			}
			return false
		}
		if err != nil {
			u.err = err
			if err == io.EOF {
				u.err = errEarly
			}
			return true
		}
		seen := x.ans.buf.len()
		x.ans.buf.w += n
		done, err := u.parse(seen)
		if err != nil {
			u.err = err
		}
		if done || err != nil {
			return true
		}
	}
}

// takeAnswerBuffer returns a small buffer where it may be held for long: by a tunnel,
// or by a Call, which has no client connection to write to.
func (x *transfer) takeAnswerBuffer() *buffer {
	if x.c.conn == nil || x.req.asksUpgrade() {
		return takeBuffer(answerBuffer)
	}
	return takeResponseBuffer()
}

// parse parses the response headers if they are complete. The first seen bytes
// have already been scanned.
func (u *upstream) parse(seen int) (bool, error) {
	x := u.x
	if x.ans.buf == nil || x.ans.buf.len() == 0 {
		return false, nil
	}
	limits := &x.c.env.Limits
	end := findAnswerEnd(x.ans.buf.bytes(), seen)
	switch {
	case end == 0:
		if limits.AnswerHeaderBytes > 0 && x.ans.buf.len() >= limits.AnswerHeaderBytes {
			return false, largeHead
		}
		if len(x.ans.buf.space()) == 0 {
			x.ans.buf = x.ans.buf.grown(x.ans.buf.len() + answerBuffer)
		}
		return false, nil
	case limits.AnswerHeaderBytes > 0 && end > limits.AnswerHeaderBytes:
		return false, largeHead
	}
	if p := x.ans.parseAnswer(x.ans.buf.bytes()[:end], limits.AnswerHeaderFields); p != nil {
		return false, p
	}
	return true, nil
}
