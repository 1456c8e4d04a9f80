package http1

import (
	"net"

	"causeway/lb/l7/internal/transport"
)

// link is a connection that is waited for without holding a buffer.
type link struct {
	conn net.Conn
	// Raw is nil if conn is not a socket. Reads block then.
	transport.Socket
}

func newLink(c net.Conn) link { return link{c, transport.SocketOf(c)} }

const noFD = ^uintptr(0)

// loop calls f when there may be something to read, at first at once, until that returns true. It may return false only
// when a read has found nothing, or before anything can have come. After a read that has found less than it could take it may, too, if somebody
// looks again before long: the poller tells of a connection's end once only, maybe together with the data before it.
func (l *link) loop(f func(fd uintptr) bool) error {
	if l.Raw != nil {
		return l.Raw.Read(f)
	}
	for !f(noFD) {
	}
	return nil
}

// errAgain: there is nothing to read now.
var errAgain = transport.ErrAgain

// tryRead reads what is there, in loop's f.
func (l *link) tryRead(fd uintptr, p []byte) (int, error) {
	if fd == noFD {
		return l.conn.Read(p)
	}
	return l.Receive(fd, p)
}

// quiet: the other side has neither sent anything nor closed, as far as that can be seen without waiting.
func (l *link) quiet(fd uintptr) bool { return fd == noFD || l.Peek(fd) == errAgain }

// writeAt writes all of p. With a descriptor, which is only good in a loop's f, it is tried without Go's poller first.
func (l *link) writeAt(fd uintptr, p []byte) (int, error) {
	sent := 0
	if fd != noFD {
		var err error
		if sent, err = l.Send(fd, p); err != errAgain {
			return sent, err
		}
	}
	n, err := l.conn.Write(p[sent:]) // It waits for room, and says what is wrong.
	return sent + n, err
}

// hard makes the connection end by a reset when it is closed, so that the other side can't take what it has got for the whole.
func (l *link) hard() { transport.Abort(l.conn) }

// closeWrite half-closes the connection, and reports whether it could.
func (l *link) closeWrite() bool {
	half, ok := l.conn.(interface{ CloseWrite() error })
	return ok && half.CloseWrite() == nil
}
