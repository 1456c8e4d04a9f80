package http1

import (
	"net"

	"causeway/lb/l7/internal/transport"
)

// link is a connection that can wait for data without holding a buffer.
type link struct {
	conn net.Conn
	// Raw is nil if conn is not a socket. Reads block then.
	transport.Socket
}

func newLink(c net.Conn) link { return link{c, transport.SocketOf(c)} }

const noFD = ^uintptr(0)

// loop calls f once, and then whenever the connection may be readable, until f
// returns true. f may return false only after a read found nothing, or before
// any data can have arrived. It may also do so after a short read, provided
// that something reads again soon: the poller reports EOF only once, possibly
// together with the preceding data.
func (l *link) loop(f func(fd uintptr) bool) error {
	if l.Raw != nil {
		return l.Raw.Read(f)
	}
	for !f(noFD) {
	}
	return nil
}

// errAgain means that a read would block.
var errAgain = transport.ErrAgain

// tryRead reads the available data. Call it from loop's callback.
func (l *link) tryRead(fd uintptr, p []byte) (int, error) {
	if fd == noFD {
		return l.conn.Read(p)
	}
	return l.Receive(fd, p)
}

// isIdle reports whether the peer has neither sent data nor closed, as far as a
// non-blocking check can show.
func (l *link) isIdle(fd uintptr) bool { return fd == noFD || l.Peek(fd) == errAgain }

// writeAt writes all of p. Given a descriptor, which is valid only in loop's
// callback, it first tries to bypass Go's poller.
func (l *link) writeAt(fd uintptr, p []byte) (int, error) {
	sent := 0
	if fd != noFD {
		var err error
		sent, err = l.Send(fd, p)
		if err != errAgain {
			return sent, err
		}
	}
	n, err := l.conn.Write(p[sent:]) // This blocks until there is room, and reports errors.
	return sent + n, err
}

// resetOnClose makes Close send a reset, so that the peer cannot mistake
// partial data for a complete message.
func (l *link) resetOnClose() { transport.Abort(l.conn) }

// closeWrite half-closes the connection, and reports whether it could.
func (l *link) closeWrite() bool {
	half, ok := l.conn.(interface{ CloseWrite() error })
	return ok && half.CloseWrite() == nil
}
